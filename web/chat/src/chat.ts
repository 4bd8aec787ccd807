// One user's chat session. All SDK calls are in this file, so start reading here. It does not depend on the UI.

import { type EventNotification, ReasonCode, type RecvMessage, WKIM, WKIMEvent } from "easyjssdk";
import type { ClientApi } from "./api";
import { type Channel, Conversation, type Message, SYSTEM, channelKey, newId } from "./conversation";
import { describeError } from "./errors";
import { t } from "./i18n";
import { TYPING_INTERVAL_MS, TYPING_TIMEOUT_MS } from "./limits";
import { COMMAND, type Payload, TEXT, parsePayload, text } from "./payload";
import { SettingsSync } from "./settings";
import { Sync } from "./sync";

const HINT_TOPICS = ["message_updates", "read_receipts", "reactions", "conversation_settings"];

export class Chat {
  readonly conversations = new Map<string, Conversation>();
  /** The conversation that is currently displayed. */
  current?: Conversation;
  connection: "online" | "connecting" | "offline" = "connecting";
  /** The last error, as a message for the user. Empty if there is none. */
  error = "";
  /** Called whenever the state changes and the UI must be rendered again. */
  onChange = () => {};

  readonly sync: Sync;
  readonly settings: SettingsSync;
  /** The SDK reads this object at every login. */
  readonly auth: { uid: string; token: string; deviceId: string };

  private readonly im: WKIM;
  /** When the last typing indicator was sent, in Unix milliseconds. 0 lets the next one be sent immediately. */
  private typingSentAt = 0;

  constructor(
    url: string,
    readonly uid: string,
    token: string,
    readonly api: ClientApi,
  ) {
    this.sync = new Sync(api, () => this.onChange());
    this.settings = new SettingsSync(api, () => this.onChange());
    this.auth = { uid, token, deviceId: newId() };
    this.im = WKIM.init(url, this.auth);
    const on = <T>(event: WKIMEvent, handle: (data: T) => unknown) =>
      this.im.on(event, (data: T) => this.run(() => handle(data)));
    on(WKIMEvent.Connect, () => this.catchUp());
    on(WKIMEvent.Message, (message: RecvMessage) => this.onMessage(message));
    on(WKIMEvent.CustomEvent, (event: EventNotification) => this.onEvent(event));
    // The SDK makes five attempts to reconnect.
    on(WKIMEvent.Disconnect, () => (this.connection = "offline"));
    on(WKIMEvent.Reconnecting, () => (this.connection = "connecting"));
  }

  /** Connects and logs in. If the server rejects the login, the error's `code` is the reason code. */
  connect() {
    return this.im.connect();
  }

  /** Replaces the JWT. A connection that the server could not renew closes later, and the SDK then reconnects. */
  async renew(token: string) {
    if (this.api.url) await this.api.renew(token, this.auth.deviceId);
    this.auth.token = token;
    this.error = "";
    if (this.connection === "offline") await this.connect();
  }

  /** Runs an action and renders twice: immediately, and when the action completes. A failure is stored in `error`. */
  async run(action: () => unknown) {
    try {
      const done = action();
      this.onChange();
      await done;
    } catch (error) {
      this.error = describeError(error);
    }
    this.onChange();
  }

  // Sending

  send(to: Conversation, payload: Payload) {
    const message = { from: this.uid, clientMsgNo: newId(), version: 0, timestamp: Date.now() / 1000, payload };
    to.add(message);
    this.typingSentAt = 0;
    return this.deliver(to, message);
  }

  /** Sends or resends a message. Retrying after a timeout is safe: the server deduplicates by `clientMsgNo`. */
  async deliver(to: Conversation, message: Message) {
    message.failure = undefined;
    try {
      const ack = await this.im.send(to.id, to.type, message.payload, { clientMsgNo: message.clientMsgNo });
      to.add({ ...message, seq: ack.messageSeq, id: ack.messageId });
    } catch (error) {
      // While disconnected, the message stays pending and `catchUp` resends it.
      if (this.im.isConnected) message.failure = ReasonCode[Object(error).code] ?? t("no response");
    }
  }

  typing(to: Conversation) {
    if (Date.now() - this.typingSentAt < TYPING_INTERVAL_MS) return;
    this.typingSentAt = Date.now();
    // This header makes the message a command for online users. It is not stored and has no seq.
    const header = { noPersist: true, syncOnce: true };
    this.im.send(to.id, to.type, { type: COMMAND, cmd: "typing" }, { header }).catch(() => {});
  }

  /** Sends a JSON-RPC request for which the SDK has no public method. */
  private request(method: string, params: object): Promise<unknown> {
    return this.im["sendRequest"](method, params);
  }

  // Receiving

  private async onMessage(received: RecvMessage) {
    const conversation = this.conversation({ id: received.channelId || SYSTEM, type: received.channelType });
    const from = received.fromUid || SYSTEM;
    // Stored commands have their own seqs, which are not positions in the conversation.
    if (received.header.syncOnce || !received.messageSeq) return this.onCommand(conversation, from, received.payload);

    const isNew = conversation.add({
      from,
      clientMsgNo: received.clientMsgNo || received.messageId,
      seq: received.messageSeq,
      id: received.messageId,
      version: 0,
      timestamp: received.timestamp,
      payload: parsePayload(received.payload),
      stream: received.setting?.stream ? "open" : undefined,
    });
    // A message proves that the backend has added the user to the group.
    if (!conversation.isAccessible) this.run(() => this.sync.load(conversation));
    if (from === this.uid) return;
    this.endTyping(conversation, from);
    if (isNew) conversation.unread += 1;
    await this.markRead();
  }

  private onCommand(conversation: Conversation, from: string, payload: unknown) {
    if (from === this.uid || Object(payload).cmd !== "typing") return;
    this.endTyping(conversation, from);
    const end = () => this.run(() => this.endTyping(conversation, from));
    conversation.typing.set(from, window.setTimeout(end, TYPING_TIMEOUT_MS));
  }

  private endTyping(conversation: Conversation, uid: string) {
    clearTimeout(conversation.typing.get(uid));
    conversation.typing.delete(uid);
  }

  private async onEvent(event: EventNotification) {
    const { type, data } = event;
    if (type.startsWith("stream.")) return this.onStreamEvent(event);
    if (type === "conversation_settings_changed") return this.loadSettings();
    if (!data.channel_id) return;
    // Also handle an unknown conversation, because a list with its previous content may be in flight.
    const conversation = this.conversation({ id: data.channel_id, type: data.channel_type });
    if (type === "message_updated") {
      await this.sync.onMessageUpdated(conversation, Number(data.message_seq), Number(data.version));
    } else if (type === "reactions_changed") {
      // Another conversation reads its feed when it is opened.
      if (conversation === this.current) await this.sync.loadReactions(conversation);
    } else if (type === "conversation_read") {
      conversation.unread = Math.min(conversation.unread, Math.max(0, conversation.lastSeq - data.read_seq));
    } else if (type === "message_read") {
      // In a group, the event names no reader.
      if (data.uid) conversation.updateReadSeq(data.uid, data.read_seq);
      else if (conversation === this.current) await this.sync.loadReceipts(conversation);
    }
  }

  private onStreamEvent({ type, data }: EventNotification) {
    // An event identifies the channel from the sender's point of view, so a person channel's ID may be our own uid.
    const toUs = data.channel_type === WKIM.ChannelType.Person && data.channel_id === this.uid;
    const conversation = this.conversation({ id: toUs ? data.from_uid : data.channel_id, type: data.channel_type });
    const message = conversation.find(data.from_uid, data.client_msg_no);
    if (message?.stream !== "open" || message.payload.type !== TEXT) return;

    if (data.event_key === "main") {
      // Lost events are not redelivered. A snapshot or the next load of the history repairs the text.
      const fullText = type === "stream.snapshot" ? data.payload?.text : data.payload?.snapshot?.text;
      message.payload = text(String(fullText ?? message.payload.content + (data.payload?.delta ?? "")));
      if (["closed", "error", "cancelled"].includes(data.stream_status)) message.stream = "ended";
    }
    if (type === "stream.finish") message.stream = "ended";
  }

  // Catching up

  /** Runs after each login: resends pending messages and fetches changes. The server pushes only to online users. */
  async catchUp() {
    this.connection = "online";
    this.error = "";
    for (const conversation of this.conversations.values()) {
      const pending = conversation.messages.filter((message) => !message.seq && !message.failure);
      pending.forEach((message) => this.run(() => this.deliver(conversation, message)));
    }
    // Enable the events before reading, so that no change falls between the two.
    for (const topic of this.api.url ? HINT_TOPICS : []) {
      await this.request("event", { type: `${topic}.enable`, data: { enabled: true } });
    }
    if (this.api.url) this.run(() => this.loadSettings());
    const others = [...this.conversations.values()].filter((conversation) => conversation !== this.current);
    await this.run(() => this.current && this.open(this.current));
    for (const conversation of others.filter(({ cursor, isFollowed }) => cursor || isFollowed)) {
      await this.run(() => this.load(conversation));
    }
    if (this.api.url) await this.loadConversations();
  }

  private async loadSettings() {
    await this.settings.load();
    // List a pinned conversation even if it is not among the most recent ones.
    this.settings.pinned.forEach((channel) => this.conversation(channel));
  }

  /** Loads the unread counts, and the last message of each conversation that does not follow the update feed. */
  private async loadConversations() {
    const cached = [...this.conversations.values()].map((conversation) => [conversation, conversation.stored] as const);
    const list = await this.api.conversations();
    const isPreview = (conversation: Conversation) => !conversation.cursor && conversation !== this.current;
    // These messages may have been changed or deleted while the page was offline.
    for (const [conversation, messages] of cached) if (isPreview(conversation)) conversation.remove(messages);
    for (const { channel, unread, lastSeq, last } of list) {
      const conversation = this.conversation(channel);
      if (last && isPreview(conversation)) conversation.add(last);
      const newer = conversation.stored.filter(({ seq, from }) => seq! > lastSeq && from !== this.uid);
      conversation.unread =
        conversation.displayedSeq >= Math.max(conversation.lastSeq, lastSeq) ? 0 : unread + newer.length;
    }
    await this.markRead();
  }

  async open(conversation: Conversation) {
    this.current = conversation;
    await this.load(conversation).finally(() => this.run(() => this.markRead()));
    if (this.api.url) await this.sync.loadReceipts(conversation);
  }

  private async load(conversation: Conversation) {
    if (conversation.isRoom) {
      await this.request("subscribe", { channelId: conversation.id, channelType: conversation.type });
      conversation.isFollowed = true;
    }
    if (this.api.url) await this.sync.load(conversation);
  }

  /** Marks the displayed conversation as read. The server notifies the senders and the user's other devices. */
  async markRead() {
    if (!this.current || document.hidden) return;
    this.current.unread = 0;
    // Do not show a failure to the user: the next call retries.
    if (this.api.url) await this.sync.markRead(this.current).catch(() => {});
  }

  /** Returns the conversation of a channel, and creates it if necessary. */
  conversation({ id, type }: Channel): Conversation {
    const key = channelKey({ id, type });
    const conversation = this.conversations.get(key) ?? new Conversation(id, type);
    this.conversations.set(key, conversation);
    return conversation;
  }
}
