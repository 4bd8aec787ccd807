// One user of the SDK for Go: orders are lines of JSON on stdin, events lines of JSON on stdout.
//
// That SDK keeps nothing for later, and a call whose answer is lost never returns. Its own way back is one attempt, at once. So this
// application makes a new client for each connection, and keeps a message and its ClientMsgNo until there is an answer.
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

type order struct {
	Order, UID, Token, API, Addr, To, Text string
	Type                                   uint8
}

type message struct {
	clientSeq int
	number    string
	channel   wkproto.Channel
	payload   []byte
}

type user struct {
	waiting    chan *message
	unanswered *message
}

// The SDK drops a connection that was silent for one ping interval, and a PONG can arrive together with another frame.
// This interval is longer than a test, so that a slow machine meets neither case.
const pingInterval = 150 * time.Second

var events = os.Stdout

func tell(event string, members object) {
	members["event"] = event
	check(json.NewEncoder(events).Encode(members))
}

func check(err error) {
	if err != nil {
		fmt.Fprintln(events, err) // What is no JSON counts as a fault.
		os.Exit(1)
	}
}

func (u *user) start(o order) {
	if o.Addr == "" {
		answer, err := http.Get(o.API + "/route?uid=" + o.UID)
		check(err)
		var route object
		check(json.NewDecoder(answer.Body).Decode(&route))
		check(answer.Body.Close())
		o.Addr = fmt.Sprint("tcp://", route["tcp_addr"])
	}
	for {
		client := wksdk.NewClient(o.Addr, wksdk.WithUID(o.UID), wksdk.WithToken(o.Token), wksdk.WithReconnect(false),
			wksdk.WithPingInterval(pingInterval))
		closed := make(chan struct{}, 1)
		client.OnConnect(func(status wksdk.ConnectStatus, _ wkproto.ReasonCode) {
			if status == wksdk.CLOSED {
				closed <- struct{}{}
			}
		})
		client.OnMessage(onMessage)
		var reason int
		if err := connect(client, closed); err == nil {
			tell("status", object{"status": 1, "reason": 1})
			u.send(client, closed)
			_ = client.Disconnect()
			tell("status", object{"status": 0, "reason": 0})
		} else if n, _ := fmt.Sscanf(err.Error(), "reason is %d", &reason); n == 1 {
			// Only the text of the error has the code of the server.
			tell("status", object{"status": 3, "reason": reason})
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

// One message after the other, until the connection is closed.
func (u *user) send(client *wksdk.Client, closed <-chan struct{}) {
	for {
		if u.unanswered == nil {
			select {
			case u.unanswered = <-u.waiting:
			case <-closed:
				return
			}
		}
		m, answer := u.unanswered, make(chan *wkproto.SendackPacket, 1)
		go func() {
			// A refusal is an error with an answer, a broken connection one without.
			if ack, _ := client.SendMessage(m.payload, m.channel, wksdk.SendOptionWithClientMsgNo(m.number)); ack != nil {
				answer <- ack
			}
		}()
		select {
		case ack := <-answer:
			u.unanswered = nil
			tell("ack", object{"clientSeq": m.clientSeq, "id": fmt.Sprint(ack.MessageID), "seq": ack.MessageSeq, "reason": ack.ReasonCode})
		case <-closed:
			return
		}
	}
}

func onMessage(m *wksdk.Message) {
	var payload object
	check(json.Unmarshal(m.Payload, &payload))
	tell("recv", object{
		"from": m.FromUID, "id": fmt.Sprint(m.MessageID), "seq": m.MessageSeq, "clientMsgNo": m.ClientMsgNo, "text": payload["content"],
		"dup": m.DUP,
	})
}

func main() {
	os.Stdout = os.Stderr // The SDK prints its log.
	u := user{waiting: make(chan *message, 1024)}
	orders, lastSeq := json.NewDecoder(os.Stdin), 0
	for {
		var o order
		err := orders.Decode(&o)
		if err == io.EOF {
			return
		}
		check(err)
		switch o.Order {
		case "start":
			go u.start(o)
		case "send":
			lastSeq++
			payload, err := json.Marshal(object{"type": 1, "content": o.Text})
			check(err)
			m := message{lastSeq, uuid.NewString(), wkproto.Channel{ChannelID: o.To, ChannelType: o.Type}, payload}
			tell("sent", object{"clientSeq": m.clientSeq, "clientMsgNo": m.number, "payload": string(payload)})
			u.waiting <- &m
		default:
			check(fmt.Errorf("unknown order %q", o.Order))
		}
	}
}
