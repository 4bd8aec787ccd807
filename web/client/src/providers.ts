// The callbacks through which wukongimjssdk's own methods read from the server.

import type * as wk from "wukongimjssdk";
import { channelFields, toMessage } from "./api.js";
import type { ChatClient } from "./client.js";
import { type Sdk, fromSdkChannel } from "./connection.js";
import { type Conversation, type Message, PERSON } from "./conversation.js";
import { utf8 } from "./encoding.js";
import { isMuted } from "./settings.js";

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

async function readChannelInfo(sdk: Sdk, client: ChatClient, channel: wk.Channel): Promise<wk.ChannelInfo> {
  const [profile] = await client.profiles.load([fromSdkChannel(channel)]);
  const settings = profile?.settings ?? client.settings.of(fromSdkChannel(channel));
  return Object.assign(new sdk.ChannelInfo(), {
    channel,
    title: profile?.name || channel.channelID,
    logo: profile?.avatar ?? "",
    mute: settings.notify !== "all" || isMuted(settings),
    top: settings.pinned,
    online: profile?.online ?? false,
    orgData: profile,
  });
}

/** Returns all members at once: the SDK resumes at the version of its last member, and could repeat a page forever. */
async function readSubscribers(sdk: Sdk, client: ChatClient, channel: wk.Channel, version: number) {
  const members = await client.groups.members(fromSdkChannel(channel));
  const users = members.map(({ uid }) => ({ id: uid, type: PERSON }));
  const profiles = client.features.includes("profiles") ? await client.profiles.load(users) : [];
  const current = members.map(({ uid, role }, n) => {
    return { uid, role, name: profiles[n]?.name || uid, avatar: profiles[n]?.avatar ?? "", isDeleted: false };
  });
  const uids = new Set(members.map(({ uid }) => uid));
  const cached = sdk.WKSDK.shared().channelManager.getSubscribes(channel);
  const removed = cached.filter(({ uid }) => !uids.has(uid)).map((member) => ({ ...member, isDeleted: true }));
  return [...current, ...removed].map((member) => Object.assign(new sdk.Subscriber(), member, { channel, version }));
}

/** Each conversation has one reminder. It is done when the server no longer lists an unread mention. */
async function readReminders(sdk: Sdk, client: ChatClient, version: number) {
  const mentions = await client.notifications.mentions();
  const cached = sdk.WKSDK.shared().reminderManager.reminders;
  const reminders: wk.Reminder[] = cached.map((each) => Object.assign(new sdk.Reminder(), each, { done: true }));
  for (const { channel_id, channel_type, message_seq } of mentions) {
    const channel = new sdk.Channel(channel_id, channel_type);
    const reminderID = reminders.findIndex((each) => each.channel.isEqual(channel)) + 1 || reminders.length + 1;
    const fields = { channel, reminderID, version, messageSeq: message_seq, isLocate: true };
    const reminderType = sdk.ReminderType.ReminderTypeMentionMe;
    reminders[reminderID - 1] = Object.assign(new sdk.Reminder(), fields, { reminderType });
  }
  return reminders;
}

export function registerProviders(sdk: Sdk, client: ChatClient) {
  const { provider } = sdk.WKSDK.shared().config;
  // Without these features, the app's own providers stay in place.
  if (client.features.includes("profiles")) {
    provider.channelInfoCallback = (channel) => readChannelInfo(sdk, client, channel);
  }
  if (client.features.includes("groups")) {
    provider.syncSubscribersCallback = (channel, version) => readSubscribers(sdk, client, channel, version + 1);
    provider.syncRemindersCallback = (version) => readReminders(sdk, client, version + 1);
    provider.reminderDoneCallback = async (ids) => {
      const done = sdk.WKSDK.shared().reminderManager.reminders.filter(({ reminderID }) => ids.includes(reminderID));
      for (const { channel, messageSeq } of done) await client.api.markRead(fromSdkChannel(channel), messageSeq);
    };
  }
  // The SDK replaces its list with the result, so it needs the unchanged conversations too.
  provider.syncConversationsCallback = async () => {
    await client.syncConversations();
    return client.conversations.map((conversation) => toSdkConversation(sdk, conversation));
  };
  provider.syncMessagesCallback = async (channel, { startMessageSeq, endMessageSeq, pullMode, limit }) => {
    const range = { start_message_seq: startMessageSeq, end_message_seq: endMessageSeq, pull_mode: pullMode, limit };
    const body = { ...channelFields(fromSdkChannel(channel)), ...range };
    const { messages } = (await client.api.call("/channel/messagesync", body)).data;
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
