// One user's chat session. All SDK calls are in this file, so start reading here. It does not depend on the UI.

import { type EventNotification, ReasonCode, type RecvMessage, WKIM, WKIMEvent } from "easyjssdk";
import type { Backend } from "./backend";
import { type Channel, Conversation, type Message, SYSTEM, newId } from "./conversation";
import { TYPING_INTERVAL_MS, TYPING_TIMEOUT_MS } from "./limits";
import { COMMAND, type Payload, TEXT, parsePayload, text } from "./payload";

export class Chat {
  readonly conversations = new Map<string, Conversation>();
  /** The conversation that is currently displayed. */
  current?: Conversation;
  connection: "online" | "connecting" | "offline" = "connecting";
  /** The last error, as a message for the user. Empty if there is none. */
  error = "";
  /** Called whenever the state changes and the UI must be rendered again. */
  onChange = () => {};

  private readonly im: WKIM;
  /** When the last typing indicator was sent, in Unix milliseconds. 0 lets the next one be sent immediately. */
  private typingSentAt = 0;

  constructor(
    url: string,
    readonly uid: string,
    token: string,
    private readonly backend: Backend,
  ) {
    this.im = WKIM.init(url, { uid, token });
    const on = <T>(event: WKIMEvent, handle: (data: T) => unknown) =>
      this.im.on(event, (data: T) => this.run(() => handle(data)));
    on(WKIMEvent.Connect, () => this.catchUp());
    on(WKIMEvent.Message, (message: RecvMessage) => this.onMessage(message));
    on(WKIMEvent.CustomEvent, (event: EventNotification) => this.onStreamEvent(event));
    // The SDK makes five attempts to reconnect.
    on(WKIMEvent.Disconnect, () => (this.connection = "offline"));
    on(WKIMEvent.Reconnecting, () => (this.connection = "connecting"));
  }

  /** Connects and logs in. If the server rejects the login, the error's `code` is the reason code. */
  connect() {
    return this.im.connect();
  }

  /** Runs an action and renders twice: immediately, and when the action completes. A failure is stored in `error`. */
  async run(action: () => unknown) {
    try {
      const done = action();
      this.onChange();
      await done;
    } catch (error) {
      this.error = (error as Error).message;
    }
    this.onChange();
  }

  // Sending

  send(to: Conversation, payload: Payload) {
    const message = { from: this.uid, clientMsgNo: newId(), timestamp: Date.now() / 1000, payload };
    to.add(message);
    this.typingSentAt = 0;
    return this.deliver(to, message);
  }

  /** Sends or resends a message. Retrying after a timeout is safe: the server deduplicates by `clientMsgNo`. */
  async deliver(to: Conversation, message: Message) {
    message.failure = undefined;
    try {
      const ack = await this.im.send(to.id, to.type, message.payload, { clientMsgNo: message.clientMsgNo });
      to.add({ ...message, seq: ack.messageSeq });
    } catch (error) {
      // While disconnected, the message stays pending and `catchUp` resends it.
      if (this.im.isConnected) message.failure = ReasonCode[Object(error).code] ?? "no response";
    }
  }

  stream(to: Conversation, content: string) {
    this.typingSentAt = 0;
    return this.backend.stream(to, content);
  }

  typing(to: Conversation) {
    if (Date.now() - this.typingSentAt < TYPING_INTERVAL_MS) return;
    this.typingSentAt = Date.now();
    this.command(to, "typing", {});
  }

  /** Sends a best-effort command to online members. The command is not stored and has no seq. */
  private command(to: Channel, cmd: string, param: object) {
    const header = { noPersist: true, syncOnce: true };
    this.im.send(to.id, to.type, { type: COMMAND, cmd, param }, { header }).catch(() => {});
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
      timestamp: received.timestamp,
      payload: parsePayload(received.payload),
      stream: received.setting?.stream ? "open" : undefined,
    });
    if (from === this.uid) return;
    this.endTyping(conversation, from);
    if (isNew) conversation.unread += 1;
    await this.markRead();
  }

  private async onCommand(conversation: Conversation, from: string, payload: unknown) {
    const { cmd, param } = Object(payload);
    if (from === this.uid) return;
    if (cmd === "read") conversation.updateReadSeq(from, Number(param?.seq));
    if (cmd === "members" && conversation === this.current) await this.loadMembers(conversation);
    if (cmd === "typing") {
      this.endTyping(conversation, from);
      const end = () => this.run(() => this.endTyping(conversation, from));
      conversation.typing.set(from, window.setTimeout(end, TYPING_TIMEOUT_MS));
    }
  }

  private endTyping(conversation: Conversation, uid: string) {
    clearTimeout(conversation.typing.get(uid));
    conversation.typing.delete(uid);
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

  // History and read receipts

  /**
   * Runs after each login: resends pending messages and fetches missed ones. The server pushes only to online users.
   */
  private async catchUp() {
    this.connection = "online";
    this.error = "";
    for (const conversation of this.conversations.values()) {
      const pending = conversation.messages.filter((message) => !message.seq && !message.failure);
      pending.forEach((message) => this.run(() => this.deliver(conversation, message)));
    }
    for (const { channel, unread, messages } of await this.backend.conversations()) {
      const conversation = this.conversation(channel);
      messages.forEach((message) => conversation.add(message));
      conversation.unread = Math.max(conversation.unread, unread);
    }
    if (this.current) await this.open(this.current);
  }

  /** Opens a conversation that may not exist yet. If it is a group, joins the group first. */
  async startConversation(channel: Channel) {
    const conversation = (this.current = this.conversation(channel));
    if (conversation.isGroup) await this.addMember(conversation, this.uid);
    if (conversation === this.current) await this.open(conversation);
  }

  async open(conversation: Conversation) {
    this.current = conversation;
    await Promise.all([this.loadNewest(conversation).finally(() => this.markRead()), this.loadMembers(conversation)]);
  }

  private async loadNewest(conversation: Conversation) {
    const { messages, hasOlder } = await this.backend.history(conversation);
    // Drop older cached messages, because there may be a gap between them and this page.
    conversation.dropBefore(messages[0]?.seq ?? 0);
    messages.forEach((message) => conversation.add(message));
    conversation.hasOlder = hasOlder;
    this.onChange();
  }

  async loadOlder(conversation: Conversation) {
    const { messages, hasOlder } = await this.backend.history(conversation, (conversation.messages[0]?.seq ?? 1) - 1);
    messages.forEach((message) => conversation.add(message));
    conversation.hasOlder = hasOlder;
  }

  /**
   * Marks the displayed conversation as read. The server stores the position for later queries, and a command notifies
   * the members who are online.
   */
  async markRead() {
    const conversation = this.current;
    if (!conversation || document.hidden) return;
    conversation.unread = 0;
    const seq = conversation.lastSeq;
    if (seq <= conversation.reportedReadSeq) return;
    conversation.reportedReadSeq = seq;
    // Do not show a failure to the user: the next call retries.
    await this.backend.markRead(conversation).catch(() => (conversation.reportedReadSeq = 0));
    this.command(conversation, "read", { seq });
  }

  // Members

  async addMember(group: Conversation, uid: string) {
    await this.backend.addMember(group, uid);
    this.command(group, "members", {});
    group.members = await this.backend.members(group);
  }

  /** Loads the members of a conversation and their read positions. */
  private async loadMembers(conversation: Conversation) {
    const { id, type, isGroup } = conversation;
    conversation.members = isGroup ? await this.backend.members(conversation) : [id];
    for (const uid of conversation.members.filter((uid) => uid !== this.uid)) {
      conversation.updateReadSeq(uid, await this.backend.readSeq(uid, { id: isGroup ? id : this.uid, type }));
    }
  }

  private conversation({ id, type }: Channel): Conversation {
    const key = `${type}/${id}`;
    const conversation = this.conversations.get(key) ?? new Conversation(id, type);
    this.conversations.set(key, conversation);
    return conversation;
  }
}
