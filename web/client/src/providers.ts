// The callbacks through which wukongimjssdk's own methods read from the server.

import type * as wk from "wukongimjssdk";
import type { MessagePage } from "./api-types.js";
import { channelFields, toMessage } from "./api.js";
import type { ChatClient } from "./client.js";
import { type Sdk, fromSdkChannel } from "./connection.js";
import type { Conversation, Message } from "./conversation.js";
import { utf8 } from "./encoding.js";

function toSdkContent(sdk: Sdk, payload: unknown) {
  try {
    const content = sdk.WKSDK.shared().getMessageContent(Object(payload).type);
    content.decode(utf8(JSON.stringify(payload)));
    return content;
  } catch {
    return new sdk.UnknownContent();
  }
}

function toSdkMessage(sdk: Sdk, channel: wk.Channel, message: Message): wk.Message {
  const { from, clientMsgNo, id, seq, timestamp, version, streamText, isRecalled = false } = message;
  const content = streamText ? new sdk.MessageText(streamText) : toSdkContent(sdk, message.payload);
  const fields = { channel, fromUID: from, clientMsgNo, messageID: id, messageSeq: seq, timestamp, content };
  const result = Object.assign(new sdk.Message(), fields, { status: sdk.MessageStatus.Normal });
  result.header.reddot = Boolean(message.hasRedDot);
  result.remoteExtra.revoke = isRecalled;
  if (version > 0 && !isRecalled) Object.assign(result.remoteExtra, { isEdit: true, contentEdit: content });
  return result;
}

function toSdkConversation(sdk: Sdk, { id, type, unread, stored }: Conversation): wk.Conversation {
  const [channel, last] = [new sdk.Channel(id, type), stored.at(-1)];
  const lastMessage = last && toSdkMessage(sdk, channel, last);
  return Object.assign(new sdk.Conversation(), { channel, unread, lastMessage, timestamp: last?.timestamp ?? 0 });
}

export function registerProviders(sdk: Sdk, client: ChatClient) {
  const { provider } = sdk.WKSDK.shared().config;
  // The SDK replaces its list with the result, so it needs the unchanged conversations too.
  provider.syncConversationsCallback = async () => {
    await client.syncConversations();
    return client.conversations.map((conversation) => toSdkConversation(sdk, conversation));
  };
  provider.syncMessagesCallback = async (channel, { startMessageSeq, endMessageSeq, pullMode, limit }) => {
    const range = { start_message_seq: startMessageSeq, end_message_seq: endMessageSeq, pull_mode: pullMode, limit };
    const body = { ...channelFields(fromSdkChannel(channel)), ...range };
    const { messages } = (await client.api.call<MessagePage>("/channel/messagesync", body)).data;
    return messages
      .filter(({ is_deleted }) => !is_deleted)
      .map((stored) => toSdkMessage(sdk, channel, toMessage(stored)));
  };
  // The SDK passes a wrong channel if the ID has a hyphen.
  provider.messageReadedCallback = (_, messages) => {
    const seq = Math.max(...messages.map(({ messageSeq }) => messageSeq || 0));
    return client.api.markRead(fromSdkChannel(messages[0].channel), seq);
  };
}
