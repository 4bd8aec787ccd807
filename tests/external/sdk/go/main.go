// Test driver that acts as one user of WuKongIMGoSDK. It reads requests from stdin and writes events to stdout, one
// JSON object per line (see user.rs).
//
// The SDK does not buffer messages, and a call never returns if its response is lost. Its built-in reconnect makes only
// one immediate attempt. This driver therefore creates a new client for each connection, and keeps each message and
// its ClientMsgNo until it is acknowledged.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	wkproto "github.com/WuKongIM/WuKongIMGoProto"
	"github.com/WuKongIM/WuKongIMGoSDK/pkg/wksdk"
	"github.com/google/uuid"
)

type object = map[string]any

type request struct {
	Command, UID, Token, API, Addr, To, Text string
	Type                                     uint8
}

type message struct {
	clientSeq int
	msgNo     string
	channel   wkproto.Channel
	payload   []byte
}

type user struct {
	queue   chan *message
	unacked *message
}

// The SDK closes a connection that is idle for one ping interval, and cannot handle a PONG that arrives together with
// another frame. An interval longer than any test avoids both problems, even on a slow host.
const pingInterval = 150 * time.Second

var events = os.Stdout

func emit(event string, fields object) {
	fields["event"] = event
	check(json.NewEncoder(events).Encode(fields))
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(events, err) // The test treats a line that is not JSON as an error.
		os.Exit(1)
	}
}

func (u *user) start(req request) {
	if req.Addr == "" {
		resp, err := http.Get(req.API + "/route?uid=" + req.UID)
		check(err)
		var route object
		check(json.NewDecoder(resp.Body).Decode(&route))
		check(resp.Body.Close())
		req.Addr = fmt.Sprint("tcp://", route["tcp_addr"])
	}
	for {
		client := wksdk.NewClient(req.Addr, wksdk.WithUID(req.UID), wksdk.WithToken(req.Token),
			wksdk.WithReconnect(false), wksdk.WithPingInterval(pingInterval))
		closed := make(chan struct{}, 1)
		client.OnConnect(func(status wksdk.ConnectStatus, _ wkproto.ReasonCode) {
			if status == wksdk.CLOSED {
				closed <- struct{}{}
			}
		})
		client.OnMessage(onMessage)
		var reason int
		if err := connect(client, closed); err == nil {
			emit("status", object{"status": 1, "reason": 1})
			u.send(client, closed)
			_ = client.Disconnect()
			emit("status", object{"status": 0, "reason": 0})
		} else if n, _ := fmt.Sscanf(err.Error(), "reason is %d", &reason); n == 1 {
			// The SDK exposes the server's reason code only in the error text.
			emit("status", object{"status": 3, "reason": reason})
			return
		}
		time.Sleep(time.Second)
	}
}

// connect logs in. The SDK's Connect never returns if the connection closes before the CONNACK.
func connect(client *wksdk.Client, closed <-chan struct{}) error {
	result := make(chan error, 1)
	go func() { result <- client.Connect() }()
	select {
	case err := <-result:
		return err
	case <-closed:
		return io.ErrUnexpectedEOF
	}
}

// send sends the queued messages one at a time until the connection closes.
func (u *user) send(client *wksdk.Client, closed <-chan struct{}) {
	for {
		if u.unacked == nil {
			select {
			case u.unacked = <-u.queue:
			case <-closed:
				return
			}
		}
		m, acks := u.unacked, make(chan *wkproto.SendackPacket, 1)
		go func() {
			// A rejection returns both an error and an ack. A lost connection returns no ack.
			ack, _ := client.SendMessage(m.payload, m.channel, wksdk.SendOptionWithClientMsgNo(m.msgNo))
			if ack != nil {
				acks <- ack
			}
		}()
		select {
		case ack := <-acks:
			u.unacked = nil
			emit("ack", object{
				"clientSeq": m.clientSeq, "id": fmt.Sprint(ack.MessageID), "seq": ack.MessageSeq,
				"reason": ack.ReasonCode,
			})
		case <-closed:
			return
		}
	}
}

func onMessage(m *wksdk.Message) {
	var payload object
	check(json.Unmarshal(m.Payload, &payload))
	emit("recv", object{
		"from": m.FromUID, "id": fmt.Sprint(m.MessageID), "seq": m.MessageSeq, "clientMsgNo": m.ClientMsgNo,
		"text": payload["content"], "dup": m.DUP,
	})
}

func main() {
	os.Stdout = os.Stderr // The SDK logs to stdout, which is reserved for events.
	u := user{queue: make(chan *message, 1024)}
	decoder, lastSeq := json.NewDecoder(os.Stdin), 0
	for {
		var req request
		err := decoder.Decode(&req)
		if err == io.EOF {
			return
		}
		check(err)
		switch req.Command {
		case "start":
			go u.start(req)
		case "send":
			lastSeq++
			payload, err := json.Marshal(object{"type": 1, "content": req.Text})
			check(err)
			m := message{lastSeq, uuid.NewString(), wkproto.Channel{ChannelID: req.To, ChannelType: req.Type}, payload}
			emit("sent", object{"clientSeq": m.clientSeq, "clientMsgNo": m.msgNo, "payload": string(payload)})
			u.queue <- &m
		default:
			check(fmt.Errorf("unknown command %q", req.Command))
		}
	}
}
