// One user's chat session: the client of web/client, plus rooms, typing indicators and error messages.

import * as sdk from "wukongimjssdk";
import { ChatClient, type Conversation } from "../../client/src";
import { isRoom } from "./channels";
import { describeError } from "./errors";
import { HEARTBEAT_INTERVAL_MS, TYPING_INTERVAL_MS, TYPING_TIMEOUT_MS } from "./limits";
import { COMMAND, type Payload } from "./payload";
import type { ServerSettings } from "./server";

export class Chat extends ChatClient {
  /** The last error, as a message for the user. Empty if there is none. */
  error = "";

  private readonly typingTimers = new Map<Conversation, Map<string, number>>();
  /** When the last typing indicator was sent, in Unix milliseconds. 0 lets the next one be sent immediately. */
  private typingSentAt = 0;

  constructor(
    readonly server: ServerSettings,
    uid: string,
    token: string,
  ) {
    super(sdk, { wsUrl: server.wsUrl, apiUrl: server.apiUrl, uid, token });
    sdk.WKSDK.shared().config.heartbeatInterval = HEARTBEAT_INTERVAL_MS;
    this.onError = (error) => (this.error = describeError(error, server.apiUrl));
    this.onCaughtUp = () => (this.error = "");
    this.onMessage = (conversation, { from }) => this.endTyping(conversation, from);
    this.onCommand = (channel, from, payload) => {
      if (from !== uid && Object(payload).cmd === "typing") this.startTyping(this.conversation(channel), from);
    };
  }

  override async renew(token: string) {
    await super.renew(token);
    this.error = "";
    if (this.status === "offline") await this.connect();
  }

  override async open(conversation: Conversation) {
    this.current = conversation;
    if (isRoom(conversation)) await this.follow(conversation);
    if (this.current === conversation) await super.open(conversation);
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
