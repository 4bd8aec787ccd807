// What one window knows of one conversation. Nothing here touches the network.

import { WKIMChannelType } from "easyjssdk";
import type { Payload } from "./payload";

/** Who sent a message that names no sender. */
export const SYSTEM = "____system";

/** Between two people, `id` is the uid of the other one. */
export interface Channel {
  id: string;
  type: number;
}

export interface Message {
  from: string;
  /** The sender's name for it. Sent twice under this name, it is stored once. */
  clientMsgNo: string;
  /** Its place in the conversation, which it has once it is on the server's disk. */
  seq?: number;
  /** In seconds since 1970. */
  timestamp: number;
  payload: Payload;
  /** Of a message that is written while it is read. */
  stream?: "open" | "ended";
  /** Why our own message was not confirmed. */
  failure?: string;
}

/** `crypto.randomUUID` would do, but exists only on pages with TLS. */
export const newId = () => crypto.getRandomValues(new Uint32Array(4)).join("-");

/** "#team" is a group and "bob" a person: no uid has a "#". */
export function parseChannelName(name: string): Channel {
  if (name.startsWith("#")) return { id: name.slice(1), type: WKIMChannelType.Group };
  return { id: name, type: WKIMChannelType.Person };
}

export class Conversation implements Channel {
  /** In the server's order; behind them our own that wait for their seq. */
  messages: Message[] = [];
  hasOlder = false;
  unread = 0;
  /** Up to which seq we have said that we have read. */
  reportedReadSeq = 0;
  members: string[] = [];
  /** Up to which seq each of the others has read. */
  readonly readSeqs = new Map<string, number>();
  /** Who is typing, with the timer that ends it. */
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

  /** A message may come several times: pushed, pushed again, and in the history. Says whether it was new. */
  add(message: Message): boolean {
    // An imported history may have two messages under one name.
    const existing = this.messages.find(
      ({ from, clientMsgNo, seq }) =>
        from === message.from && clientMsgNo === message.clientMsgNo && (!seq || !message.seq || seq === message.seq),
    );
    if (!existing) this.messages.push(message);
    else if (existing.stream !== "ended") Object.assign(existing, message, { failure: undefined });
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
