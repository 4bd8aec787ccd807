// Client-side state of one conversation. This module performs no network I/O.

import { WKIMChannelType } from "easyjssdk";
import type { Payload } from "./payload";

/** The uid shown for a message that has no sender. */
export const SYSTEM = "____system";

/** Identifies a channel. For a person channel, `id` is the other user's uid. */
export interface Channel {
  id: string;
  type: number;
}

export interface Message {
  from: string;
  /** The ID that the sender assigned. The server stores a message only once if it is resent with the same ID. */
  clientMsgNo: string;
  /** The position in the conversation. Undefined until the server has stored the message. */
  seq?: number;
  /** Unix time in seconds. */
  timestamp: number;
  payload: Payload;
  /** The state of a streamed message. Undefined for a regular message. */
  stream?: "open" | "ended";
  /** The reason why sending failed. Set only for the user's own messages. */
  failure?: string;
}

/** Returns a random ID. `crypto.randomUUID` is not used because it is available only in secure contexts. */
export const newId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** Parses "#team" as a group and "bob" as a person channel. A uid cannot contain "#". */
export function parseChannelName(name: string): Channel {
  if (name.startsWith("#")) return { id: name.slice(1), type: WKIMChannelType.Group };
  return { id: name, type: WKIMChannelType.Person };
}

export class Conversation implements Channel {
  /** Messages in seq order, followed by the user's own messages that have no seq yet. */
  messages: Message[] = [];
  hasOlder = false;
  unread = 0;
  /** The highest seq that this client has reported as read. */
  reportedReadSeq = 0;
  members: string[] = [];
  /** The read position (seq) of each other member, by uid. */
  readonly readSeqs = new Map<string, number>();
  /** The users who are typing: maps each uid to the timer that clears its indicator. */
  readonly typing = new Map<string, number>();

  constructor(
    readonly id: string,
    readonly type: number,
  ) {}

  get isGroup() {
    return this.type !== WKIMChannelType.Person;
  }

  get name() {
    return this.isGroup ? `#${this.id}` : this.id;
  }

  get lastSeq() {
    return this.messages.findLast((message) => message.seq)?.seq ?? 0;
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
    else if (existing.stream !== "ended" || message.stream === "ended") {
      // An ended stream accepts only the final stored text, which includes the events that this page has missed.
      Object.assign(existing, message, { failure: undefined });
    }
    const sortKey = ({ seq }: Message) => seq ?? Number.MAX_SAFE_INTEGER;
    this.messages.sort((a, b) => sortKey(a) - sortKey(b));
    return !existing;
  }

  dropBefore(first: number) {
    this.messages = this.messages.filter(({ seq }) => !seq || seq >= first);
  }

  updateReadSeq(uid: string, seq: number) {
    if (seq > (this.readSeqs.get(uid) ?? 0)) this.readSeqs.set(uid, seq);
  }

  readersOf(seq: number): string[] {
    return [...this.readSeqs].flatMap(([uid, readSeq]) => (readSeq >= seq ? [uid] : [])).sort();
  }
}
