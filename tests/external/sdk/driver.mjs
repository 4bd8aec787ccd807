// Test driver that acts as one user of wukongimjssdk. client.rs bundles it with version 1.3 or 1.0 of the SDK.
//
// Like an application, the driver uses only the public members and provider callbacks of the SDK, and patches nothing.

import { Channel, Conversation, Message, MessageHeader, MessageText, Setting, SyncOptions, WKSDK } from "wukongimjssdk";
import { emit, route, serve } from "./protocol.mjs";

const sdk = WKSDK.shared();

let api = "";
/** The reason code or the message text of each call of a subscription listener. */
const listenerCalls = [];

async function post(path, body) {
  const response = await fetch(api + path, { method: "POST", body: JSON.stringify(body) });
  const text = await response.text();
  if (response.status !== 200) throw new Error(`${path}: ${response.status} ${text}`);
  return JSON.parse(text);
}

/** Converts a message from the HTTP API to the SDK's `Message` (wire-protocol 15.8). */
function toMessage(m) {
  const message = new Message();
  message.messageID = m.message_idstr;
  message.header = new MessageHeader();
  message.header.reddot = m.header.red_dot === 1;
  message.setting = Setting.fromUint8(m.setting);
  message.messageSeq = m.message_seq;
  message.clientMsgNo = m.client_msg_no;
  message.fromUID = m.from_uid;
  message.timestamp = m.timestamp;
  const content = JSON.parse(Buffer.from(m.payload, "base64").toString("utf8"));
  message.content = new MessageText();
  message.content.decode(new TextEncoder().encode(JSON.stringify(content)));
  return message;
}

function configureSdk(request) {
  api = request.api;
  sdk.config.uid = request.uid;
  sdk.config.token = request.token;
  sdk.config.provider.connectAddrCallback = (callback) => {
    if (request.addr) return callback(request.addr);
    // If the server is down or not ready, reuse the last address, like an application that caches it.
    route(api, request.uid)
      .then((addr) => (sdk.config.addr = addr ?? sdk.config.addr))
      .catch(() => {})
      .finally(() => callback(sdk.config.addr));
  };
  sdk.config.provider.syncConversationsCallback = async () => {
    const rows = await post("/conversation/sync", { uid: request.uid, msg_count: 1 });
    return rows.map((row) => {
      const conversation = new Conversation();
      conversation.channel = new Channel(row.channel_id, row.channel_type);
      conversation.unread = row.unread;
      conversation.timestamp = row.timestamp;
      conversation.lastMessage = toMessage(row.recents[0]);
      return conversation;
    });
  };
  sdk.config.provider.syncMessagesCallback = async (channel, opts) => {
    const page = await post("/channel/messagesync", {
      login_uid: request.uid,
      channel_id: channel.channelID,
      channel_type: channel.channelType,
      start_message_seq: opts.startMessageSeq,
      end_message_seq: opts.endMessageSeq,
      limit: opts.limit,
      pull_mode: opts.pullMode,
    });
    return page.messages.map(toMessage);
  };
  // After a reconnect, the SDK resends messages in the lexicographic order of their client seqs (1, 10, 11, 2). Start
  // at a high value so that all seqs have the same number of digits, which preserves the send order.
  sdk.chatManager.clientSeq = 100000;
  sdk.connectManager.addConnectStatusListener((status, reason) => emit({ event: "status", status, reason }));
  sdk.chatManager.addMessageListener((message) => {
    if (message.fromUID === request.uid) return;
    emit({ event: "recv", ...summarize(message), dup: message.header.dup, channel: message.channel.channelID });
  });
  sdk.chatManager.addCMDListener((message) => {
    const { cmd, param } = message.content;
    emit({ event: "command", cmd, param, channel: message.channel.channelID, type: message.channel.channelType });
  });
  sdk.chatManager.addMessageStatusListener((ack) =>
    emit({
      event: "ack",
      clientSeq: ack.clientSeq,
      id: String(ack.messageID),
      seq: ack.messageSeq,
      reason: ack.reasonCode,
    }),
  );
}

/** Returns the fields of an SDK message that the tests check. */
function summarize(message) {
  return {
    from: message.fromUID,
    id: String(message.messageID),
    seq: message.messageSeq,
    clientMsgNo: message.clientMsgNo,
    text: message.content.text,
  };
}

serve({
  start(request) {
    configureSdk(request);
    sdk.connect();
  },
  async send({ to, type, text }) {
    // The promise rejects while the socket is opening, but the message stays queued and is sent later.
    const sending = sdk.chatManager.send(new MessageText(text), new Channel(to, type ?? 1));
    const clientSeq = sdk.chatManager.clientSeq;
    const { clientMsgNo } = sdk.chatManager.sendingQueues.get(clientSeq);
    const payload = Buffer.from(new MessageText(text).encode()).toString("utf8");
    emit({ event: "sent", clientSeq, clientMsgNo, payload });
    await sending.catch(() => {});
  },
  async conversations() {
    const list = await sdk.conversationManager.sync();
    const rows = list.map((c) => ({
      channel: c.channel.channelID,
      type: c.channel.channelType,
      unread: c.unread,
      last: summarize(c.lastMessage),
    }));
    emit({ event: "conversations", rows });
  },
  async messages({ peer, type, start, end, limit, mode }) {
    const opts = new SyncOptions();
    Object.assign(opts, { startMessageSeq: start, endMessageSeq: end, limit, pullMode: mode });
    const list = await sdk.chatManager.syncMessages(new Channel(peer, type ?? 1), opts);
    emit({ event: "messages", rows: list.map(summarize) });
  },
  subscribe({ to, type }) {
    const listener = (message, reason) => listenerCalls.push(message?.content.text ?? reason);
    sdk.onSubscribe(type ? new Channel(to, type) : to, listener);
    emit({ event: "subscribe" });
  },
  unsubscribe({ to, type }) {
    sdk.onUnsubscribe(new Channel(to, type), (reason) => listenerCalls.push(reason));
    emit({ event: "unsubscribe" });
  },
  listenerCalls() {
    emit({ event: "listenerCalls", rows: listenerCalls });
  },
  disconnect() {
    sdk.disconnect();
  },
});
