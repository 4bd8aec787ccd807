// Client-side state of one conversation. This module performs no network I/O.

import type { Conversation as Entry, ConversationSettings, Message as ApiMessage } from "./api-types.js";
import { CACHED_MESSAGES_MAX, REPLAYED_EVENTS_MAX } from "./limits.js";
import { type StreamEvent, applyEvent, deltaOf } from "./stream.js";

/** The uid shown for a message that has no sender. */
export const SYSTEM = "____system";

/** Channel types. */
export const PERSON = 1;
export const GROUP = 2;

/** Identifies a channel. For a person channel, `id` is the other user's uid. */
export interface Channel {
  id: string;
  type: number;
}

export const channelKey = ({ id, type }: Channel) => `${type}/${id}`;

/** The user's own settings of a conversation. */
export type Settings = Omit<ConversationSettings, "version">;

/** The reaction counts of one message, and the user's own reaction. */
export type Reactions = Pick<ApiMessage, "message_seq" | "reactions" | "own_reaction">;

export interface Message {
  from: string;
  /** The ID that the sender assigned. The server stores a message only once if it is resent with the same ID. */
  clientMsgNo: string;
  /** The position in the conversation. Undefined until the server has stored the message. */
  seq?: number;
  /** The ID that the server assigned. Undefined until the server has stored the message. */
  id?: string;
  /** The number of edits and recalls. */
  version: number;
  /** Unix time in seconds. */
  timestamp: number;
  /** The parsed JSON, or the text if it is not JSON. Validate it: another user can send any value. */
  payload: unknown;
  /** Whether the sender has asked to count the message as unread. */
  hasRedDot?: boolean;
  isRecalled?: boolean;
  /** The text that has been streamed so far. */
  streamText?: string;
  /** Whether a server crash has lost a part of `streamText`. */
  isIncomplete?: boolean;
  /** The state of a streamed message. Undefined for a regular message. */
  stream?: "open" | "ended";
  /** The `ChatError` code with which sending failed. Set only for the user's own messages. */
  failure?: string | number;
}

/** Returns a random ID. `crypto.randomUUID` is not used because it is available only in secure contexts. */
export const newId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** Returns whether another user's message mentions `uid`, or all members. */
export function mentions({ from, payload }: Message, uid: string) {
  const { all, uids } = Object(Object(payload).mention);
  return from !== uid && (all === 1 || (Array.isArray(uids) && uids.includes(uid)));
}

/** Returns whether `copy` is at least as new as `existing`, which is another copy of the same message. */
function replaces(copy: Message, existing: Message) {
  if (copy.version !== existing.version) return copy.version > existing.version;
  // An ended stream accepts only the final stored text, which includes the events that this device has missed.
  return existing.stream !== "ended" || copy.stream === "ended";
}

export class Conversation implements Channel {
  /** Messages in seq order, followed by the user's own messages that have no seq yet. */
  messages: Message[] = [];
  hasOlder = false;
  /** The length of `messages` above which the oldest one is dropped. */
  capacity = CACHED_MESSAGES_MAX;
  /** The server's list entry as of the last sync. Undefined if the server does not list the conversation. */
  entry?: Entry;
  /** The last cached seq when the server removed the entry. Only a later message lists the conversation again. */
  unlistedSeq = 0;
  /** The highest seq that the app has displayed. */
  displayedSeq = 0;
  /** The highest seq that this client has reported as read. */
  reportedReadSeq = 0;
  /** The range of seqs in which `messages` has no gaps. A push can add a message on either side of it. */
  completeFromSeq = 0;
  completeToSeq = 0;
  /** The highest seq that a sync has reported on. A push up to it is late: the message may have changed since. */
  syncedToSeq = 0;
  /** Whether deleted messages may follow `syncedToSeq`: neither the history nor a new feed cursor reports them. */
  isEndUnknown = false;
  /** The position in the update feed. Empty until the history is loaded. */
  cursor = "";
  /** The position in the reaction feed. Empty until the history is loaded. */
  reactionCursor = "";
  /** The content epoch of the loaded history. It changes when the operator restores a backup. */
  epoch = "";
  /** False if the group does not exist, or if the user is not a member. */
  isAccessible = true;
  /** Whether each new connection subscribes to the channel. */
  isFollowed = false;
  /** Whether this is one of the user's groups. Such a conversation is listed even without messages. */
  isJoined = false;
  /** Increases when the group's profile or members may have changed. Read the members again then. */
  groupRevision = 0;
  /** The seq of the newest unread mention as of the last sync, or 0. */
  mentionSeq = 0;
  /** Whether the group has more readers than `readSeqs` holds. */
  hasMoreReaders = false;
  /** The read position (seq) of each other member, by uid. */
  readonly readSeqs = new Map<string, number>();
  /** The reactions by seq. They are separate from `messages`, because they can arrive before their message. */
  readonly reactions = new Map<number, Reactions>();
  /** The stream events that have arrived during the current read. Undefined if nothing is being read. */
  private eventsDuringRead?: StreamEvent[];

  constructor(
    readonly id: string,
    readonly type: number,
    private readonly uid: string,
  ) {}

  get isGroup() {
    return this.type !== PERSON;
  }

  /** Whether the server lists the conversation, or will do so because of a new message. */
  get isListed() {
    return this.entry !== undefined || this.messages.some(({ seq }) => !seq || seq > this.unlistedSeq);
  }

  /** The server's count, adjusted for the messages that have arrived or were displayed since the last sync. */
  get unread() {
    const { unread = 0, last_msg_seq = 0 } = this.entry ?? {};
    const newer = this.stored.filter(({ seq }) => seq! > Math.max(last_msg_seq, this.displayedSeq, this.unlistedSeq));
    const added = newer.filter(({ from, hasRedDot, isRecalled }) => from !== this.uid && hasRedDot && !isRecalled);
    return (this.displayedSeq > 0 && this.displayedSeq >= last_msg_seq ? 0 : unread) + added.length;
  }

  /** Whether an unread message mentions the user. */
  get isMentioned() {
    const { unread } = this;
    if (unread === 0) return false;
    return this.mentionSeq > this.displayedSeq || this.stored.slice(-unread).some((each) => mentions(each, this.uid));
  }

  /** A copy of the list of messages that the server has stored. */
  get stored() {
    return this.messages.filter(({ seq }) => seq);
  }

  get lastSeq() {
    return this.messages.findLast((message) => message.seq)?.seq ?? 0;
  }

  findBySeq(seq?: number) {
    return this.messages.find((message) => message.seq === seq);
  }

  find(from: string, clientMsgNo: string) {
    return this.messages.find((message) => message.from === from && message.clientMsgNo === clientMsgNo);
  }

  /**
   * Inserts or updates a message and returns whether it was new. The same message can arrive several times: in a push,
   * in a retried push and in the history.
   */
  add(message: Message): boolean {
    // Also compare seqs, because imported history may contain two messages with the same `clientMsgNo`.
    const existing = this.messages.find(
      ({ from, clientMsgNo, seq }) =>
        from === message.from && clientMsgNo === message.clientMsgNo && (!seq || !message.seq || seq === message.seq),
    );
    if (!existing) this.messages.push(message);
    else if (replaces(message, existing)) Object.assign(existing, message, { failure: undefined });
    for (const event of this.eventsDuringRead ?? []) {
      const { from_uid, client_msg_no } = event.data;
      if (from_uid === message.from && client_msg_no === message.clientMsgNo) applyEvent(existing ?? message, event);
    }
    const sortKey = ({ seq }: Message) => seq ?? Number.MAX_SAFE_INTEGER;
    this.messages.sort((a, b) => sortKey(a) - sortKey(b));
    this.setCompleteTo(this.completeToSeq);
    if (this.messages.length > this.capacity) this.dropOldest();
    return !existing;
  }

  /** Keeps only what the list displays. The next load reads the history again. */
  dropHistory() {
    // `unread` counts the messages that the list entry does not cover yet.
    const first = Math.min(this.lastSeq, this.entry?.last_msg_seq ?? Infinity);
    this.messages = this.messages.filter(({ seq }) => !seq || seq >= first);
    this.cursor = this.reactionCursor = "";
    this.completeFromSeq = this.completeToSeq = 0;
    this.hasOlder = this.isEndUnknown = false;
    this.capacity = CACHED_MESSAGES_MAX;
    this.reactions.clear();
    this.readSeqs.clear();
  }

  private dropOldest() {
    const seq = this.messages.shift()!.seq!;
    this.reactions.delete(seq);
    this.completeFromSeq = Math.max(this.completeFromSeq, seq + 1);
    this.hasOlder ||= this.cursor !== "";
  }

  /** Ends the range without gaps at `last`, or after the cached messages that directly follow it. */
  setCompleteTo(last: number) {
    this.completeToSeq = this.messages.reduce((end, { seq }) => (seq === end + 1 ? seq : end), last);
  }

  markSynced(seq = 0) {
    this.syncedToSeq = Math.max(this.syncedToSeq, seq);
  }

  /** Removes the messages from seq `first` to seq `last`, inclusive. */
  removeRange(first: number, last: number) {
    this.markSynced(last);
    this.messages = this.messages.filter(({ seq }) => !seq || seq < first || seq > last);
  }

  remove(messages: Message[]) {
    this.messages = this.messages.filter((message) => !messages.includes(message));
  }

  /** Runs `read`, whose responses may be older than the stream events that arrive meanwhile. `add` replays those. */
  async replayEventsDuring(read: () => Promise<void>) {
    this.eventsDuringRead = [];
    await read().finally(() => (this.eventsDuringRead = undefined));
  }

  /** Applies a `stream.*` event. Returns false if the text must be read from the history. */
  applyStreamEvent(event: StreamEvent, hasHistory: boolean): boolean {
    if (this.eventsDuringRead && this.eventsDuringRead.length < REPLAYED_EVENTS_MAX) this.eventsDuringRead.push(event);
    const message = this.find(event.data.from_uid, event.data.client_msg_no);
    if (!message || applyEvent(message, event)) return true;
    // An event has no `text_bytes` if the server does not store its payload as text.
    if (hasHistory && event.data.text_bytes) return false;
    message.streamText += deltaOf(event);
    return true;
  }

  updateReactions(totals: Reactions[]) {
    for (const { message_seq, reactions, own_reaction } of totals) {
      if (reactions?.length) this.reactions.set(message_seq, { message_seq, reactions, own_reaction });
      else this.reactions.delete(message_seq);
    }
  }

  updateReadSeq(uid: string, seq: number) {
    if (seq > (this.readSeqs.get(uid) ?? 0)) this.readSeqs.set(uid, seq);
  }

  countReaders(seq: number): number {
    return [...this.readSeqs.values()].filter((readSeq) => readSeq >= seq).length;
  }
}
