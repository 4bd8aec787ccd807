// Test driver that acts as one user of wukongimjssdk 1.4, with one open conversation.
//
// The driver reads the history once. After that, only the SDK's listeners change the messages that it shows.

import { Channel, Conversation, MessageText, SyncOptions, WKSDK, installMessageEditing } from "wukongimjssdk-1.4";
import { emit, serve } from "./protocol.mjs";

const sdk = WKSDK.shared();
/** The messages of the open conversation, by seq. */
const shown = new Map();
const show = (message) => message.messageSeq && shown.set(message.messageSeq, message);
const describe = (message) => `${message.contentVersion}:${message.content.text ?? message.contentType}`;

let channel;
let historyReads = 0;

/** Returns a transport that adds the user to each request, as the backend of an application does. */
const backendTransport = (api, uid) => async (path, body, signal) => {
  if (path === "/channel/messagesync") historyReads++;
  const user = path.startsWith("/conversation/") ? { uid } : { login_uid: uid };
  const request = { ...body, ...user };
  const response = await fetch(api + path, { method: "POST", body: JSON.stringify(request), signal });
  const contentEpoch = response.headers.get("X-WK-Content-Epoch") ?? undefined;
  return { status: response.status, body: await response.json(), contentEpoch };
};

let account;

serve({
  start({ uid, token, addr, api }) {
    account = { uid, api };
    Object.assign(sdk.config, { uid, token, addr });
    sdk.connectManager.addConnectStatusListener((status, reason) => emit({ event: "status", status, reason }));
    sdk.chatManager.addMessageListener(show);
    sdk.chatManager.addMessageUpdateListener((messages) => messages.forEach(show));
    sdk.connect();
  },
  async open({ to, type, conversationRoute }) {
    const onError = (error) => emit({ event: "error", text: `${error.code}: ${error.stack}` });
    installMessageEditing(sdk, { transport: backendTransport(account.api, account.uid), conversationRoute, onError });
    channel = new Channel(to, type);
    sdk.conversationManager.openConversation = Object.assign(new Conversation(), { channel });
    await sdk.conversationManager.sync();
    (await sdk.chatManager.syncMessages(channel, new SyncOptions())).forEach(show);
    emit({ event: "opened" });
  },
  async edit({ seq, text }) {
    const editing = sdk.chatManager.updateMessage(shown.get(seq), new MessageText(text));
    emit({ event: "edited", result: await editing.then(describe, (error) => error.code ?? error.stack) });
  },
  view() {
    const messages = [...shown.values()].sort((a, b) => a.messageSeq - b.messageSeq).map(describe);
    const last = sdk.conversationManager.findConversation(channel)?.lastMessage;
    const { hintsReady } = sdk.messageUpdateManager;
    emit({ event: "view", messages, preview: last && describe(last), hintsReady, historyReads });
  },
  online({ online }) {
    if (online) sdk.connect();
    else sdk.disconnect();
    emit({ event: "online" });
  },
});
