// The calls that a real app makes to its own backend. This demo has no backend, so it calls the HTTP API directly.
//
// Do not ship this file to your users: the HTTP API gives its caller access to the messages of all users. Move these
// calls into your backend, which authenticates and authorizes users, and keep the manager token there.

import { type Channel, type Message, SYSTEM, newId } from "./conversation";
import { API_TIMEOUT_MS, CONVERSATIONS_MAX, HISTORY_PAGE_SIZE, MEMBERS_MAX, STREAM_DELAY_MS } from "./limits";
import { decode, decodeText, encode, text } from "./payload";

/** The bit in `setting` that marks a streamed message. */
const STREAM = 2;

interface StoredMessage {
  from_uid: string;
  client_msg_no: string;
  message_idstr: string;
  message_seq: number;
  timestamp: number;
  setting: number;
  payload: string;
  stream_data?: string;
  end?: number;
}

interface StoredConversation {
  channel_id: string;
  channel_type: number;
  unread: number;
  readed_to_msg_seq: number;
  recents: StoredMessage[];
}

const channelFields = ({ id, type }: Channel) => ({ channel_id: id, channel_type: type });

const toMessage = (stored: StoredMessage): Message => ({
  from: stored.from_uid || SYSTEM,
  clientMsgNo: stored.client_msg_no || stored.message_idstr,
  seq: stored.message_seq,
  timestamp: stored.timestamp,
  payload: stored.stream_data ? text(decodeText(stored.stream_data)) : decode(stored.payload),
  stream: stored.setting & STREAM ? (stored.end ? "ended" : "open") : undefined,
});

export class Backend {
  constructor(
    private url: string,
    private managerToken: string,
    private uid: string,
  ) {}

  /** Returns the user's conversations, each with its last message. */
  async conversations() {
    const body = { uid: this.uid, msg_count: 1, page: 1, page_size: CONVERSATIONS_MAX };
    return (await this.call<StoredConversation[]>("/conversation/sync", body)).map((stored) => ({
      channel: { id: stored.channel_id, type: stored.channel_type },
      unread: stored.unread,
      messages: stored.recents.map(toMessage),
    }));
  }

  /** Returns the page of messages that ends at seq `last`, or the newest page if `last` is 0. */
  async history(channel: Channel, last = 0) {
    const body = { ...channelFields(channel), login_uid: this.uid, start_message_seq: last, limit: HISTORY_PAGE_SIZE };
    const page = await this.call<{ messages: StoredMessage[]; more: number }>("/channel/messagesync", body);
    return { messages: page.messages.map(toMessage), hasOlder: page.more === 1 };
  }

  async markRead(channel: Channel) {
    await this.call("/conversations/clearUnread", { ...channelFields(channel), uid: this.uid });
  }

  /** Returns the seq up to which `uid` has read a channel. `channel` is given from that user's point of view. */
  async readSeq(uid: string, channel: Channel) {
    const body = { uid, channels: [channelFields(channel)], msg_count: 1 };
    const [conversation] = await this.call<StoredConversation[]>("/conversation/syncByChannels", body);
    return conversation.readed_to_msg_seq;
  }

  /** Adds a member to a group, and creates the group if it does not exist. */
  async addMember(group: Channel, uid: string) {
    await this.call("/channel/subscriber_add", { ...channelFields(group), subscribers: [uid] });
  }

  async members({ id, type }: Channel) {
    const query = `channel_id=${encodeURIComponent(id)}&channel_type=${type}&limit=${MEMBERS_MAX}`;
    const { items } = await this.call<{ items: { uid: string }[] }>(`/channel/subscribers?${query}`);
    return items.map(({ uid }) => uid);
  }

  /**
   * Streams text like a chatbot: sends an empty message, one delta event per word, and a close event that stores the
   * full text.
   */
  async stream(channel: Channel, content: string) {
    const message = { ...channelFields(channel), from_uid: this.uid, client_msg_no: newId() };
    const event = (event_type: string, payload: object) =>
      this.call("/message/event", { ...message, event_id: newId(), event_type, payload });

    // `check` applies bans, deny lists and allow lists as if a client had sent the message.
    const empty = { ...message, is_stream: 1, check: true, header: { red_dot: 1 }, payload: encode(text("")) };
    const { data } = await this.call<{ data: { reason: number } }>("/message/send", empty);
    if (data.reason !== 1) throw new Error(`The server rejected the stream (reason code ${data.reason}).`);
    try {
      for (const delta of content.match(/\s*\S{1,8}/gu) ?? []) {
        await event("stream.delta", { kind: "text", delta });
        await new Promise((resolve) => setTimeout(resolve, STREAM_DELAY_MS));
      }
    } finally {
      // Deltas are held only in one node's memory. The snapshot keeps the text complete even if that node has crashed.
      await event("stream.close", { snapshot: { kind: "text", text: content } });
    }
  }

  private async call<T>(path: string, body?: object): Promise<T> {
    const response = await fetch(this.url + path, {
      method: body ? "POST" : "GET",
      headers: this.managerToken ? { token: this.managerToken } : {},
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(API_TIMEOUT_MS),
    }).catch(() => {
      throw new Error(
        `The HTTP API at ${this.url} is unreachable, so history, new groups and streaming are unavailable. ` +
          "If the API has a different address, set external.apiUrl.",
      );
    });
    if (response.status === 401) throw new Error("History, new groups and streaming require a valid manager token.");
    if (!response.ok) throw new Error(`${path} failed: ${await response.text()}`);
    return response.json();
  }
}
