// One user's chat session: the client of web/client, plus the stored login, drafts, uploads and typing indicators.

import * as sdk from "wukongimjssdk";
import {
  type Channel,
  ChatClient,
  type Conversation,
  GROUP,
  type Message,
  PERSON,
  Role,
  SYSTEM,
  jwtClaims,
} from "../../client/src";
import { isRoom, nameOf, parseChannelName, person } from "./channels";
import { describeError } from "./errors";
import { t } from "./i18n";
import { HEARTBEAT_INTERVAL_MS, NAME_MAX, TYPING_INTERVAL_MS, TYPING_TIMEOUT_MS } from "./limits";
import { COMMAND, type Draft, type Payload, attachment, fromDraft, inlineImage } from "./payload";
import { Push } from "./push";
import type { ServerSettings } from "./server";
import { type Session, clearSession, countLogout, saveSession } from "./session";

interface Upload {
  to: Conversation;
  name: string;
  /** From 0 to 1. */
  progress: number;
  controller: AbortController;
}

/** Tells the other tabs the uid of a user who has logged out. */
const logouts = new BroadcastChannel("logouts");

export class Chat extends ChatClient {
  /** The last error, as a message for the user. Empty if there is none. */
  error = "";
  /** The message that the user has jumped to. Each jump creates a new object. */
  highlight?: { message: Message };
  readonly uploads = new Set<Upload>();
  readonly push = new Push(this);

  private readonly drafts = new Map<Conversation, Draft>();
  private isLoggedOut = false;
  private readonly typingTimers = new Map<Conversation, Map<string, number>>();
  /** When the last typing indicator was sent, in Unix milliseconds. 0 lets the next one be sent immediately. */
  private typingSentAt = 0;

  constructor(
    readonly server: ServerSettings,
    private readonly session: Session,
  ) {
    const [{ wsUrl, apiUrl, features, provider }, { uid, token }] = [server, session];
    const refresh = async () => Object.assign(session, await provider!.refresh(session.refreshToken)).token;
    super(sdk, { wsUrl, apiUrl, features, uid, token, renewToken: provider ? refresh : undefined });
    sdk.WKSDK.shared().config.heartbeatInterval = HEARTBEAT_INTERVAL_MS;
    this.onError = (error) => (this.error = describeError(error, server.apiUrl));
    this.onCaughtUp = () => (this.error = "");
    this.onMessage = (conversation, { from }) => this.endTyping(conversation, from);
    this.onCommand = (channel, from, payload) => {
      if (from !== uid && Object(payload).cmd === "typing") this.startTyping(this.conversation(channel), from);
    };
  }

  /** Runs the steps that follow the first login. */
  start() {
    saveSession(this.session);
    logouts.onmessage = ({ data }) => {
      if (data !== this.uid) return;
      this.endSession();
      location.assign("./");
    };
    // The user has clicked a notification.
    navigator.serviceWorker?.addEventListener("message", ({ data }) =>
      this.run(() => this.open(this.conversation(data))),
    );
    if (this.api.url) this.run(() => Promise.all([this.push.start(), this.takeNameFromToken()]));
  }

  async logOut() {
    const { provider } = this.server;
    this.endSession();
    countLogout(this.uid);
    provider?.forget();
    logouts.postMessage(this.uid);
    await this.push.disable();
    if (provider) await provider.signOut(this.token.value, this.session.refreshToken);
    else location.assign("./");
  }

  private endSession() {
    this.isLoggedOut = true;
    clearSession(this.uid);
    // The Back button can restore this page from memory, with its token.
    addEventListener("pageshow", () => location.reload());
  }

  private async takeNameFromToken() {
    const name = jwtClaims(this.token.value)?.name;
    if (typeof name !== "string" || !this.features.includes("profiles")) return;
    // With `clientApi.jwtProfiles`, this call makes the server copy the claims.
    await this.profiles.set({});
    const [own] = await this.profiles.load([person(this.uid)]);
    if (!own?.name) await this.profiles.set({ name: name.slice(0, NAME_MAX) });
  }

  override async renew(token: string) {
    await super.renew(token);
    if (this.isLoggedOut) return;
    saveSession(Object.assign(this.session, { token }));
    this.error = "";
    if (this.status === "offline" && !this.token.isRenewable) await this.connect();
  }

  override async open(conversation: Conversation) {
    if (this.current !== conversation) this.highlight = undefined;
    this.current = conversation;
    if (isRoom(conversation)) await this.follow(conversation);
    if (this.current === conversation) await super.open(conversation);
  }

  openByName(name: string) {
    return this.run(() => this.open(this.conversation(parseChannelName(name))));
  }

  /** Opens a conversation at the message `seq`. */
  async reveal(conversation: Conversation, seq: number) {
    if (this.current !== conversation) await this.open(conversation);
    const message = await this.sync.loadUntil(conversation, seq);
    if (!message) throw new Error(t("This message is unavailable, or too far back."));
    this.highlight = { message };
  }

  profile(channel: Channel) {
    return [PERSON, GROUP].includes(channel.type) && channel.id !== SYSTEM ? this.profiles.of(channel) : undefined;
  }

  /** Adds the uid to a name that another user has too, or that imitates such an addition. */
  title(channel: Channel) {
    const name = this.profile(channel)?.name;
    if (!name) return nameOf(channel);
    const isAmbiguous = channel.type === PERSON && (name.includes("(@") || this.profiles.isNameShared(channel.id));
    return isAmbiguous ? `${name} (@${channel.id})` : name;
  }

  userName(uid: string) {
    return this.title(person(uid));
  }

  roleIn(group: Channel) {
    return this.profile(group)?.group?.role ?? Role.member;
  }

  /** Returns whether `url` is the link of a file on this server. */
  isAttachment(url: string) {
    return !!this.server.filesUrl && /^(.*)\/file\/[\w-]+$/.exec(url)?.[1] === this.server.filesUrl;
  }

  draft(conversation: Conversation) {
    if (!this.drafts.has(conversation)) this.drafts.set(conversation, { text: "", mentions: new Map() });
    return this.drafts.get(conversation)!;
  }

  sendDraft(to: Conversation) {
    const payload = fromDraft(this.draft(to));
    this.drafts.delete(to);
    return this.send(to, payload);
  }

  async sendFile(to: Conversation, file: File) {
    if (!this.server.filesUrl) return this.send(to, await inlineImage(file));
    const upload = { to, name: file.name, progress: 0, controller: new AbortController() };
    const { signal } = upload.controller;
    const onProgress = (fraction: number) => this.run(() => (upload.progress = fraction));
    this.uploads.add(upload);
    try {
      const payload = await attachment(file, await this.files.upload(to, file, { onProgress, signal }));
      if (!signal.aborted) this.run(() => this.send(to, payload));
    } catch (error) {
      if (!signal.aborted) throw error;
    } finally {
      this.uploads.delete(upload);
    }
  }

  override send(to: Conversation, payload: Payload) {
    this.typingSentAt = 0;
    return super.send(to, payload);
  }

  typing(to: Conversation) {
    if (Date.now() - this.typingSentAt < TYPING_INTERVAL_MS) return;
    this.typingSentAt = Date.now();
    this.sendCommand(to, { type: COMMAND, cmd: "typing" }).catch(() => {});
  }

  /** Returns the users who are typing: maps each uid to the timer that clears its indicator. */
  typists(conversation: Conversation) {
    const timers = this.typingTimers.get(conversation) ?? new Map<string, number>();
    this.typingTimers.set(conversation, timers);
    return timers;
  }

  private startTyping(conversation: Conversation, uid: string) {
    this.endTyping(conversation, uid);
    const end = () => this.run(() => this.endTyping(conversation, uid));
    this.typists(conversation).set(uid, window.setTimeout(end, TYPING_TIMEOUT_MS));
  }

  private endTyping(conversation: Conversation, uid: string) {
    clearTimeout(this.typists(conversation).get(uid));
    this.typists(conversation).delete(uid);
  }
}
