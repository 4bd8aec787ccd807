// Sends a message with the generated client, reads it back, and prints its ID.
package main

import (
	"context"
	"encoding/base64"
	"fmt"
	"log"
	"os"

	"example/api"
)

func main() {
	config := api.NewConfiguration()
	config.Servers = api.ServerConfigurations{{URL: "http://" + os.Args[1]}}
	client := api.NewAPIClient(config)
	payload := base64.StdEncoding.EncodeToString([]byte("hello"))

	send := api.NewSendMessageRequest(payload)
	send.SetFromUid("ann")
	send.SetChannelId("bob")
	send.SetChannelType(1)
	sent, _, err := client.MessagesAPI.SendMessage(context.Background()).SendMessageRequest(*send).Execute()
	if err != nil {
		log.Fatal(err)
	}

	sync := api.NewSyncMessagesRequest("ann", 1, "bob")
	page, _, err := client.MessagesAPI.SyncMessages(context.Background()).SyncMessagesRequest(*sync).Execute()
	if err != nil {
		log.Fatal(err)
	}
	read := page.Messages
	if len(read) != 1 || read[0].MessageId != sent.Data.MessageId || read[0].Payload != payload {
		log.Fatalf("sent %+v, but read %+v", sent, page)
	}
	fmt.Println(read[0].MessageId)
}
