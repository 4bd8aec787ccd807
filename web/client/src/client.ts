// One user's chat session. Start reading here.

import { Account } from "./account.js";
import { ClientApi, toChannel } from "./api.js";
import { Connection, type Sdk } from "./connection.js";
import { type Channel, type Conversation, type Message, PERSON, newId } from "./conversation.js";
import { ChatError, errorCode, isTemporary } from "./errors.js";
import { Files } from "./files.js";
import { Groups } from "./groups.js";
import { LIST_DELAY_MS, POLL_INTERVAL_MS, RETRY_DELAY_MS, UNSENT_MESSAGES_MAX } from "./limits.js";
import { ConversationList } from "./list.js";
import { Notifications } from "./notifications.js";
import { Profiles } from "./profiles.js";
import { registerProviders } from "./providers.js";
import { TaskQueue } from "./queue.js";
import { Reports } from "./reports.js";
import { SettingsSync } from "./settings.js";
import { Sync } from "./sync.js";
import { Token, requestToken } from "./token.js";

const HINT_TOPICS = ["message_updates", "read_receipts", "reactions", "conversation_settings"];

export type Feature = "profiles" | "groups" | "blocking" | "online" | "pins" | "reports" | "account";

export interface Options {
  /** The WebSocket address, such as `wss://im.example.com:5210`. */
  wsUrl: string;
  /** The URL of the client API, without a trailing slash. If it is empty, the client only sends and receives. */
  apiUrl: string;
  uid: string;
  token: string;
  /** Gets a new JWT from your login service within 20 s. Called shortly before the current one expires. */
  renewToken?: () => Promise<string>;
  /** The server's `clientApi.features`. The client keeps the data of these features current. */
  features?: Feature[];
}

/** The SDK is a singleton, so `close` one client before you create the next. */
export class ChatClient {
  /** Called whenever the state may have changed, and the UI must be rendered again. */
  onChange = () => {};
  /** Called with each failure of background work or of `run`. */
  onError = (error: unknown): void => console.error(error);
  /** Called when the client has read all changes after a login or a failed sync. */
  onCaughtUp = (): void => {};
  /** Called for each message that arrives on the connection and is not cached yet. */
  onMessage: (conversation: Conversation, message: Message) => void = () => {};
  /** Called for each command, and for each message that the server does not store. */
  onCommand: (channel: Channel, from: string, payload: unknown) => void = () => {};
  /** Called when `groups.invitations()` may have changed. Also read them in `onCaughtUp`. */
  onInvitationsChanged = (): void => {};

  /** The displayed conversation. Its messages are marked as read while the page is visible. */
  current?: Conversation;

  readonly uid: string;
  readonly token: Token;
  readonly api: ClientApi;
  readonly sync: Sync;
  readonly settings: SettingsSync;
  readonly features: Feature[];
  readonly profiles: Profiles;
  readonly groups: Groups;
  readonly files: Files;
  readonly notifications: Notifications;
  readonly reports: Reports;
  readonly account: Account;

  private readonly connection: Connection;
  private readonly list: ConversationList;
  private readonly queue = new TaskQueue();
  private readonly groupQueue = new TaskQueue();
  /** Whether the next refresh must repeat all steps of a login. */
  private isBehind = true;
  private refreshTimer?: ReturnType<typeof setTimeout>;
  private listTimer?: ReturnType<typeof setTimeout>;

  constructor(sdk: Sdk, { wsUrl, apiUrl, uid, token, renewToken, features = [] }: Options) {
    this.uid = uid;
    this.token = new Token(token, renewToken && (async () => this.renew(await requestToken(renewToken))));
    this.api = new ClientApi(apiUrl, uid, this.token, sdk.WKSDK.shared().config.deviceFlag, (channel, seq) =>
      this.connection.tryMarkRead(channel, seq),
    );
    this.sync = new Sync(
      this.api,
      () => this.onChange(),
      (each) => each === this.current || each.isFollowed,
    );
    this.settings = new SettingsSync(this.api, () => this.onChange());
    this.features = features;
    this.profiles = new Profiles(this.api, uid, (task) => this.syncs("profiles") && this.runOrRefresh(task));
    this.groups = new Groups(this.api, (group) =>
      this.runOrRefresh(() => this.onGroupChanged(this.conversation(group))),
    );
    this.files = new Files(this.api);
    this.notifications = new Notifications(this.api);
    this.reports = new Reports(this.api);
    this.account = new Account(this.api);
    this.list = new ConversationList(this.api, this.sync, uid);
    this.connection = new Connection(sdk, wsUrl, uid, {
      token: () => this.loginToken(),
      onStatus: (error) => this.run(() => this.onStatus(error)),
      onMessage: (channel, message) => this.runOrRefresh(() => this.receive(this.conversation(channel), message)),
      onCommand: (...command) => this.run(() => this.onCommand(...command)),
      onEvent: (type, data) => this.runOrRefresh(() => this.onEvent(type, data)),
    });
    if (apiUrl) registerProviders(sdk, this);
    globalThis.document?.addEventListener("visibilitychange", this.onVisibilityChange);
  }

  get status() {
    return this.connection.status;
  }

  /** The conversations to list: the pinned ones first, then by their last message. */
  get conversations() {
    const isPinned = (channel: Channel) => this.settings.of(channel).pinned;
    // IDs increase with time, and are the same on all devices. A pending message has none yet.
    const id = ({ messages }: Conversation) => (messages.length ? Number(messages.at(-1)!.id ?? Infinity) : 0);
    return this.list.all
      .filter((each) => each.isListed || each.isJoined || each.isFollowed || each === this.current || isPinned(each))
      .sort((a, b) => Number(isPinned(b)) - Number(isPinned(a)) || id(b) - id(a) || a.id.localeCompare(b.id));
  }

  /** Returns the conversation of a channel, and creates it if necessary. */
  conversation(channel: Channel) {
    return this.list.get(channel);
  }

  /** Logs in, and fails if the first attempt does. The client keeps trying while `status` is "connecting". */
  connect() {
    return this.connection.connect();
  }

  /** Goes offline and keeps the cached state. The next `connect` reads only the changes. */
  disconnect() {
    this.connection.disconnect();
  }

  /** Ends the session. */
  close() {
    this.connection.close();
    this.settings.stop();
    globalThis.document?.removeEventListener("visibilitychange", this.onVisibilityChange);
  }

  /** Replaces the JWT. A connection that the server could not renew closes later, and the client then reconnects. */
  async renew(token: string) {
    if (this.canSync) {
      await this.api.renewSession(token, this.connection.deviceId).catch((error) => {
        if (!isTemporary(error)) throw error;
      });
    }
    this.token.set(token);
  }

  /** Runs an action, and calls `onChange` immediately and when it completes. Passes a failure to `onError`. */
  async run(action: () => unknown) {
    try {
      const done = action();
      this.onChange();
      await done;
    } catch (error) {
      this.onError(error);
    }
    this.onChange();
  }

  /** Makes a conversation the current one, and loads it. An offline client loads it after the next login. */
  async open(conversation: Conversation) {
    this.current = conversation;
    this.profiles.invalidate(conversation);
    if (!this.canSync) return this.markRead();
    // The cached messages are displayed at once, and the user may leave before the others arrive.
    await Promise.all([this.sync.load(conversation), this.markRead()]);
    await Promise.all([this.markRead(), this.sync.loadReceipts(conversation)]);
  }

  /** Sends a JSON value. The message is listed at once, and later gets a `seq` or a `failure`. */
  async send(to: Conversation, payload: unknown) {
    const unsent = to.messages.filter(({ seq }) => !seq);
    if (unsent.length >= UNSENT_MESSAGES_MAX) {
      const failed = unsent.find(({ failure }) => failure);
      if (!failed) throw new ChatError("rate_limited", `${unsent.length} messages are pending. Try again later.`);
      to.remove([failed]);
    }
    const message = { from: this.uid, clientMsgNo: newId(), version: 0, timestamp: Date.now() / 1000, payload };
    to.add(message);
    return this.resend(to, message);
  }

  /** Sends a failed message again. That is safe after a timeout too: the server deduplicates by `clientMsgNo`. */
  async resend(to: Conversation, message: Message) {
    message.failure = undefined;
    this.onChange();
    try {
      const ack = await this.connection.send(to, message.payload, message.clientMsgNo);
      to.add({ ...message, ...ack });
      // An acknowledgment can be late like a push.
      if (ack.seq <= to.syncedToSeq) this.runOrRefresh(() => this.sync.load(to));
      // Sending can change the unread count.
      if (to.unread > 0) this.scheduleListSync();
    } catch (error) {
      // Without a connection, the message stays pending until the next login.
      if (this.status === "online") message.failure = errorCode(error) || "invalid_request";
    }
    this.onChange();
  }

  /** Sends a command to the users who are online. The server does not store it. */
  async sendCommand(to: Channel, payload: unknown) {
    await this.connection.send(to, payload, newId(), true);
  }

  /** Subscribes to an open channel, now and after each login. */
  follow(conversation: Conversation) {
    conversation.isFollowed = true;
    return this.updateSubscription(conversation);
  }

  unfollow(conversation: Conversation) {
    conversation.isFollowed = false;
    return this.updateSubscription(conversation);
  }

  /** Hides a conversation and the messages that this device knows of, on all of the user's devices. */
  async deleteConversation(conversation: Conversation) {
    const lastSeq = Math.max(conversation.lastSeq, conversation.entry?.last_msg_seq ?? 0);
    await this.api.deleteConversation(conversation, lastSeq);
    if (this.current === conversation) this.current = undefined;
    await this.syncConversations();
  }

  /** Reads the changes of the conversation list. The client does this by itself while it is online. */
  syncConversations() {
    return this.list.load().finally(() => this.onChange());
  }

  private get canSync() {
    return this.status === "online" && this.api.url !== "";
  }

  private syncs(feature: Feature) {
    return this.canSync && this.features.includes(feature);
  }

  private async loginToken() {
    try {
      await this.token.renewIfDue();
      return this.token.value;
    } catch (error) {
      this.onError(error);
      return undefined;
    }
  }

  private async updateSubscription(conversation: Conversation) {
    if (this.status !== "online") return;
    await this.connection.setSubscribed(conversation, conversation.isFollowed).catch((error) => {
      if (isTemporary(error)) this.scheduleRefresh(true);
      else conversation.isFollowed = false;
      throw error;
    });
  }

  private readonly onVisibilityChange = () => this.run(() => this.markRead());

  private async markRead() {
    if (!this.current || globalThis.document?.hidden) return;
    this.current.displayedSeq = this.current.lastSeq;
    if (this.canSync) await this.sync.reportRead(this.current).catch(() => {}); // The next refresh retries.
  }

  // Receiving

  private async receive(conversation: Conversation, message: Message) {
    if (message.seq! <= conversation.syncedToSeq && !conversation.findBySeq(message.seq)) {
      // A late push has the original content, and the feed does not repeat an edit or a deletion.
      await this.sync.load(conversation);
      const stored = conversation.findBySeq(message.seq);
      if (!stored) return;
      message = stored;
    } else if (!conversation.add(message)) return;
    this.onMessage(conversation, message);
    // A message from another device of this user can change the unread count.
    if (message.from === this.uid) this.scheduleListSync();
    // A message proves that the user has joined the group. The history also has the payloads that the SDK has lost.
    if (this.canSync && (!conversation.isAccessible || message.payload === "")) await this.sync.load(conversation);
    await this.markRead();
    if (this.canSync && conversation.isEndUnknown) {
      await this.sync.load(conversation);
      if (conversation.findBySeq(message.seq)) conversation.isEndUnknown = false;
    }
  }

  private async onEvent(type: string, data: any) {
    if (type === "conversation_settings_changed") return this.loadSettings();
    if (type === "invitations_changed") return this.onInvitationsChanged();
    if (!data.channel_id) return;
    if (type.startsWith("stream.")) return this.onStreamEvent(type, data);
    if (type === "channel_updated" && data.channel_type === PERSON)
      return this.profiles.invalidate({ id: data.channel_id, type: PERSON });
    const conversation = this.conversation({ id: data.channel_id, type: data.channel_type });
    if (type.startsWith("conversation_")) {
      this.scheduleListSync();
    } else if (type === "message_updated") {
      // A recall or a deletion can lower the unread count.
      this.scheduleListSync();
      await this.sync.onMessageUpdated(conversation, Number(data.message_seq) || 0);
    } else if (type === "channel_updated" || type === "members_changed") {
      await this.onGroupChanged(conversation);
    } else if (type === "reactions_changed") {
      // Another conversation reads its feed when it is opened.
      if (conversation === this.current) await this.sync.loadReactions(conversation);
    } else if (type === "message_read") {
      // In a group, the event names no reader.
      if (data.uid) conversation.updateReadSeq(data.uid, data.read_seq);
      else if (conversation === this.current) await this.sync.loadReceipts(conversation);
    }
  }

  private async onStreamEvent(type: string, data: any) {
    // The event names the channel from the sender's point of view, so a person channel's ID may be our own uid.
    const id = data.channel_type === PERSON && data.channel_id === this.uid ? data.from_uid : data.channel_id;
    const conversation = this.conversation({ id, type: data.channel_type });
    if (!conversation.applyStreamEvent({ type, data }, this.canSync)) await this.sync.load(conversation);
  }

  private async onGroupChanged(group: Conversation) {
    group.groupRevision += 1;
    this.profiles.invalidate(group);
    this.scheduleListSync();
    // The user may have gained or lost access to the messages.
    await Promise.all([this.loadGroups(), (group.cursor || group === this.current) && this.sync.load(group)]);
  }

  // Catching up

  private onStatus(error?: ChatError) {
    clearTimeout(this.refreshTimer);
    this.token.stop();
    this.isBehind = true;
    if (error) this.onError(error);
    if (this.status !== "online") return;
    this.token.watch((error) => this.onError(error));
    for (const conversation of this.list.all) {
      const pending = conversation.messages.filter(({ seq, failure }) => !seq && !failure);
      pending.forEach((message) => this.resend(conversation, message));
    }
    this.refresh();
  }

  /** Runs background work. After a temporary failure, a refresh makes up for it. */
  private runOrRefresh(action: () => Promise<unknown>) {
    return this.run(() =>
      action().catch((error) => {
        if (isTemporary(error)) this.scheduleRefresh(true);
        if (this.status === "online") throw error;
      }),
    );
  }

  private scheduleRefresh(hasFailed: boolean) {
    this.isBehind ||= hasFailed;
    clearTimeout(this.refreshTimer);
    if (this.status !== "online") return;
    this.refreshTimer = setTimeout(() => this.refresh(), this.isBehind ? RETRY_DELAY_MS : POLL_INTERVAL_MS);
  }

  private scheduleListSync() {
    this.listTimer ??= setTimeout(() => {
      this.listTimer = undefined;
      if (this.canSync) this.runOrRefresh(() => this.syncConversations());
    }, LIST_DELAY_MS);
  }

  private refresh() {
    const task = () => this.readChanges().finally(() => this.scheduleRefresh(false));
    this.runOrRefresh(() => this.queue.run("refresh", task));
  }

  private async readChanges() {
    if (this.status !== "online") return;
    const wasBehind = this.isBehind;
    this.isBehind = false;
    // One unavailable channel must not hold up the others.
    const failures: unknown[] = [];
    const attempt = (steps: unknown[]) =>
      Promise.all(steps.map((step) => Promise.resolve(step).catch((error) => failures.push(error))));
    if (wasBehind) {
      // Enable the events before reading, so that no change falls between the two.
      if (this.canSync) await Promise.all(HINT_TOPICS.map((topic) => this.connection.enableHints(topic)));
      if (this.syncs("groups") || this.syncs("profiles")) await this.connection.enableHints("groups");
      await attempt(this.list.all.filter(({ isFollowed }) => isFollowed).map((each) => this.updateSubscription(each)));
    }
    this.profiles.expire();
    if (this.canSync) {
      await attempt([
        this.current && this.open(this.current),
        this.loadSettings(),
        this.syncConversations().then(() => this.loadMentions()),
        wasBehind && this.loadGroups(),
        this.syncs("blocking") && this.profiles.loadBlocked(),
      ]);
    }
    for (const conversation of this.list.all) {
      const isCached = (conversation.cursor || conversation.isFollowed) && conversation !== this.current;
      if (this.canSync && wasBehind && isCached) await attempt([this.sync.load(conversation)]);
      if (this.canSync && conversation.displayedSeq > conversation.reportedReadSeq)
        await attempt([this.sync.reportRead(conversation)]);
    }
    if (failures.length > 0) throw failures.find(isTemporary) ?? failures[0];
    if (wasBehind) this.onCaughtUp();
  }

  private loadGroups() {
    return this.groupQueue.run("load", async () => {
      if (!this.syncs("groups")) return;
      const joined = new Set((await this.groups.list()).map((group) => this.conversation(toChannel(group))));
      this.list.all.forEach((each) => (each.isJoined = joined.has(each)));
    });
  }

  private async loadMentions() {
    const hasUnreadGroup = this.list.all.some(({ isGroup, unread }) => isGroup && unread > 0);
    const mentions = hasUnreadGroup ? await this.notifications.mentions() : [];
    this.list.all.forEach((each) => (each.mentionSeq = 0));
    mentions.forEach((mention) => (this.conversation(toChannel(mention)).mentionSeq = mention.message_seq));
  }

  private async loadSettings() {
    await this.settings.load();
    // A pinned conversation is listed even if it has no messages.
    this.settings.pinned.forEach((channel) => this.conversation(channel));
  }
}
