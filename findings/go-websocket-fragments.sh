#!/usr/bin/env bash
# golang.org/x/net/websocket v0.65.0 (Go): receiving a message that is fragmented into two frames.
#
# Expected: websocket.Message.Receive returns one complete message, however it was fragmented.
# Actual: it returns one frame. A JSON text in two frames arrives as two messages, neither of which is valid JSON, and
# the caller cannot distinguish them from complete messages.
# Advice: a server should send every message as a single frame, even a large one. Clients that use this package receive
# invalid data if the server or a proxy fragments messages.
# Observed on 2026-12-18.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOPATH="$dir/go" GOFLAGS=-modcacherw

cat > main.go <<'GO'
package main

import (
	"bufio"
	"crypto/sha1"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"strings"

	"golang.org/x/net/websocket"
)

func main() {
	clientConn, serverConn := net.Pipe()
	go serve(serverConn)
	config, _ := websocket.NewConfig("ws://example.com/", "http://example.com/")
	client, err := websocket.NewClient(config, clientConn)
	if err != nil {
		fmt.Println(err)
		return
	}
	for range 3 {
		var message string
		if err := websocket.Message.Receive(client, &message); err != nil {
			fmt.Println(err)
			return
		}
		fmt.Println(message)
	}
}

// Accepts the handshake and sends two messages: one in two frames, one in a single frame.
func serve(conn net.Conn) {
	request, _ := http.ReadRequest(bufio.NewReader(conn))
	accept := sha1.Sum([]byte(request.Header.Get("Sec-WebSocket-Key") + "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"))
	fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n",
		"Sec-WebSocket-Accept: ", base64.StdEncoding.EncodeToString(accept[:]), "\r\n\r\n")
	frame := func(head byte, text string) { conn.Write(append([]byte{head, byte(len(text))}, text...)) }
	const text, continuation, last = 0x1, 0x0, 0x80
	first, second, _ := strings.Cut(`{"from":"ann",|"text":"hello"}`, "|")
	frame(text, first)
	frame(continuation|last, second)
	frame(text|last, `{"from":"bob"}`)
}
GO
go mod init finding 2>/dev/null
timeout 50 go get golang.org/x/net@v0.65.0 2>/dev/null || exit 2
timeout 50 go build -o receive . || exit 2

expected='{"from":"ann",
"text":"hello"}
{"from":"bob"}'
actual=$(timeout 10 ./receive 2>&1) || true
printf '%s\n' "$actual"
[ "$actual" = "$expected" ] || { printf '\nThe behavior has changed. Recorded output:\n%s\n' "$expected" >&2; exit 1; }
