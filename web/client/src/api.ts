// The calls of the client API. They need only the user's own token.

import type { ChannelRef, ClientRoutes, Message as ApiMessage, MessageUpdate } from "./api-types.js";
import { type Channel, type Message, type Settings, SYSTEM, newId } from "./conversation.js";
import { decodeText, encodeText, parseJson } from "./encoding.js";
import { ChatError, isTemporary } from "./errors.js";
import {
  API_ATTEMPTS_MAX,
  API_RETRY_DELAY_MS,
  API_TIMEOUT_MS,
  BATCH_SIZE,
  HISTORY_PAGE_SIZE,
  READERS_PAGE_SIZE,
} from "./limits.js";
import type { Token } from "./token.js";

/** A path of the client API. */
export type Path = keyof ClientRoutes;
export type RequestOf<P extends Path> = ClientRoutes[P]["request"];
export type ResponseOf<P extends Path> = ClientRoutes[P]["response"];

/** The bit in `setting` that marks a streamed message. */
const STREAM = 2;

export const channelFields = ({ id, type }: Channel) => ({ channel_id: id, channel_type: type });
export const toChannel = ({ channel_id, channel_type }: ChannelRef): Channel => ({
  id: channel_id,
  type: channel_type,
});

/** Splits a list into the parts that fit in one request. */
export const batches = <T>(items: T[]) =>
  Array.from({ length: Math.ceil(items.length / BATCH_SIZE) }, (_, n) =>
    items.slice(n * BATCH_SIZE, (n + 1) * BATCH_SIZE),
  );

export const toMessage = (stored: ApiMessage | MessageUpdate): Message => ({
  from: stored.from_uid || SYSTEM,
  clientMsgNo: stored.client_msg_no || stored.message_idstr,
  id: stored.message_idstr,
  seq: Number(stored.message_seq),
  version: Number(stored.version ?? 0),
  timestamp: stored.timestamp,
  payload: parseJson(decodeText(stored.payload)),
  hasRedDot: stored.header.red_dot === 1,
  isRecalled: stored.recalled,
  streamText: stored.stream_data ? decodeText(stored.stream_data) : undefined,
  isIncomplete:
    ("incomplete" in stored && stored.incomplete) ||
    stored.event_meta?.events?.some((key) => key.event_key === "main" && key.incomplete),
  stream: stored.setting & STREAM ? (stored.end ? "ended" : "open") : undefined,
});

/** A failed call throws a `ChatError`. */
export class ClientApi {
  /** `url` is empty if the server has no client API. `tryMarkRead` returns whether it has made the request. */
  constructor(
    readonly url: string,
    private readonly uid: string,
    private readonly token: Token,
    private readonly deviceFlag: number,
    private readonly tryMarkRead: (channel: Channel, seq: number) => Promise<boolean>,
  ) {}

  /** Gives a new JWT to the connection of this device. */
  async renewSession(token: string, deviceId: string) {
    await this.post("/session/renew", { token, previous_token: this.token.value, device_id: deviceId }, token);
  }

  /** Returns the page of messages that ends at seq `last`, or the newest page if `last` is 0. */
  async history(channel: Channel, last = 0, limit = HISTORY_PAGE_SIZE) {
    const body = { ...channelFields(channel), start_message_seq: last, limit };
    const { data, epoch } = await this.call("/channel/messagesync", body);
    const messages = data.messages.filter(({ is_deleted }) => !is_deleted).map(toMessage);
    return { messages, totals: data.messages, hasOlder: data.more === 1, epoch };
  }

  /** Returns one page of the edits, recalls and deletions after `cursor`. An empty cursor gives `reset_required`. */
  async updates(channel: Channel, cursor: string) {
    const body = { ...channelFields(channel), update_cursor: cursor, include_streams: true };
    const { data } = await this.call("/channel/messageupdates", body);
    return { ...data, updates: data.updates.map(toMessage) };
  }

  /** Replaces a payload. Fails with `version_conflict` if `message` is not the current version. */
  async edit(channel: Channel, message: Message, epoch: string, payload: unknown) {
    await this.call("/message/update", {
      ...channelFields(channel),
      message_id: message.id,
      expected_version: String(message.version),
      expected_content_epoch: epoch,
      request_id: newId(),
      payload: encodeText(JSON.stringify(payload)),
    });
  }

  async recall(channel: Channel, message: Message) {
    await this.call("/message/recall", { ...channelFields(channel), message_id: message.id });
  }

  /** Replaces the user's reaction to a message. An empty `emoji` clears it. */
  async react(channel: Channel, message: Message, emoji: string) {
    await this.call("/message/react", { ...channelFields(channel), message_id: message.id, emoji });
  }

  /** Returns one page of the changes of reactions after `cursor`. */
  async reactions(channel: Channel, cursor = "") {
    return (await this.call("/channel/reactions", { ...channelFields(channel), cursor })).data;
  }

  async changeSettings(channel: Channel, fields: Partial<Settings>) {
    await this.call("/conversations/settings", { ...channelFields(channel), ...fields });
  }

  /** Returns one page of the conversation settings that have changed after `cursor`. */
  async settings(cursor: string) {
    return (await this.call("/conversations/settings/sync", { cursor })).data;
  }

  /** Hides the conversation and its messages from this user, on all devices. */
  async deleteConversation(channel: Channel, lastSeq: number) {
    await this.call("/conversations/delete", { ...channelFields(channel), deleted_to_msg_seq: lastSeq });
  }

  async markRead(channel: Channel, seq: number) {
    if (await this.tryMarkRead(channel, seq)) return;
    await this.call("/conversations/read", { ...channelFields(channel), message_seq: seq });
  }

  /** Returns one page of the readers of message `seq`, or of the other users' read positions if `seq` is 0. */
  async readers(channel: Channel, seq: number, cursor = "") {
    const body = { ...channelFields(channel), message_seq: seq, cursor, limit: READERS_PAGE_SIZE };
    return (await this.call("/channel/receipts", body)).data;
  }

  /** Returns one page of the user's messages that contain `keyword`. The first page is 1. */
  async search(keyword: string, page = 1) {
    const { data } = await this.call("/message/search", { keyword, page, limit: HISTORY_PAGE_SIZE });
    const hits = data.map((hit) => ({ channel: toChannel(hit), message: toMessage(hit) }));
    return { hits, hasMore: hits.length === HISTORY_PAGE_SIZE };
  }

  /** Calls any route. The request must be idempotent, because it is repeated after a temporary failure. */
  async call<P extends Path>(path: P, body: RequestOf<P>) {
    const token = this.token.value;
    return this.post(path, body, token).catch(async (error) => {
      if (error.code !== "token_expired" || !this.token.isRenewable) throw error;
      if (token === this.token.value) await this.token.renew();
      return this.post(path, body, this.token.value);
    });
  }

  private async post<P extends Path>(
    path: P,
    body: RequestOf<P>,
    token: string,
    attempt = 1,
  ): Promise<{ data: ResponseOf<P>; epoch: string; headers: Headers }> {
    const response = await fetch(this.url + path, {
      method: "POST",
      headers: {
        // Unlike `Bearer`, this scheme takes every kind of token.
        Authorization: `Basic ${encodeText(`${this.uid.replaceAll(":", "#")}:${token}`)}`,
        "X-WK-Device-Flag": String(this.deviceFlag),
      },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(API_TIMEOUT_MS),
    }).catch(() => undefined);
    const data = await response?.json().catch(() => undefined);
    if (data && response?.ok) {
      return { data, epoch: response.headers.get("X-WK-Content-Epoch") ?? "0", headers: response.headers };
    }
    const error = new ChatError(
      data?.code ?? "unreachable",
      data?.msg ?? `The client API at ${this.url} is unreachable.`,
    );
    if (!isTemporary(error) || attempt === API_ATTEMPTS_MAX) throw error;
    await new Promise((resolve) => setTimeout(resolve, API_RETRY_DELAY_MS));
    return this.post(path, body, token, attempt + 1);
  }
}
