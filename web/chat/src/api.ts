// The calls of the client API. They need only the user's own token, so a real app can make the same calls.

import type {
  Conversation,
  ConversationSettingsResponse,
  Message as ApiMessage,
  MessagePage,
  MessageUpdate,
  MessageUpdatesResponse,
  ReactionsResponse,
  ReceiptsResponse,
} from "../../api-types";
import { type Channel, type Message, type Settings, SYSTEM, newId } from "./conversation";
import { t } from "./i18n";
import {
  API_ATTEMPTS_MAX,
  API_RETRY_DELAY_MS,
  API_TIMEOUT_MS,
  CONVERSATIONS_MAX,
  HISTORY_PAGE_SIZE,
  READERS_PAGE_SIZE,
} from "./limits";
import { type Payload, decode, decodeText, encodeText, text } from "./payload";

/** The bit in `setting` that marks a streamed message. */
const STREAM = 2;

/** A message of the history or of the update feed, which has no stream fields. */
type StoredMessage = (ApiMessage | MessageUpdate) & Pick<ApiMessage, "stream_data" | "end">;

const channelFields = ({ id, type }: Channel) => ({ channel_id: id, channel_type: type });

const toMessage = (stored: StoredMessage): Message => ({
  from: stored.from_uid || SYSTEM,
  clientMsgNo: stored.client_msg_no || stored.message_idstr,
  id: stored.message_idstr,
  seq: Number(stored.message_seq),
  version: Number(stored.version ?? 0),
  timestamp: stored.timestamp,
  payload: stored.stream_data ? text(decodeText(stored.stream_data)) : decode(stored.payload),
  stream: stored.setting & STREAM ? (stored.end ? "ended" : "open") : undefined,
});

/** A rejected call throws an error with the API's `code`, such as `token_expired`. */
export class ClientApi {
  /** `url` is empty if the server has no client API. */
  constructor(
    readonly url: string,
    private readonly uid: string,
    private token: string,
  ) {}

  /** Gives a new JWT to the connection of this device, and uses it for all later calls. */
  async renew(token: string, deviceId: string) {
    const body = { token, previous_token: this.token, device_id: deviceId };
    await new ClientApi(this.url, this.uid, token).call("/session/renew", body);
    this.token = token;
  }

  /** Returns the user's most recent conversations, each with its last message. */
  async conversations() {
    const body = { msg_count: 1, page: 1, page_size: CONVERSATIONS_MAX };
    return (await this.call<Conversation[]>("/conversation/sync", body)).data.map((stored) => ({
      channel: { id: stored.channel_id, type: stored.channel_type },
      unread: stored.unread,
      lastSeq: stored.last_msg_seq,
      last: stored.recents.length ? toMessage(stored.recents[0]) : undefined,
    }));
  }

  /** Returns the page of messages that ends at seq `last`, or the newest page if `last` is 0. */
  async history(channel: Channel, last = 0) {
    const body = { ...channelFields(channel), start_message_seq: last, limit: HISTORY_PAGE_SIZE };
    const { data, epoch } = await this.call<MessagePage>("/channel/messagesync", body);
    return { messages: data.messages.map(toMessage), totals: data.messages, hasOlder: data.more === 1, epoch };
  }

  /** Returns one page of the edits, recalls and deletions after `cursor`. An empty cursor gives `reset_required`. */
  async updates(channel: Channel, cursor: string) {
    const body = { ...channelFields(channel), update_cursor: cursor };
    const { data } = await this.call<MessageUpdatesResponse>("/channel/messageupdates", body);
    return { ...data, updates: data.updates.map(toMessage) };
  }

  /** Replaces a payload. Fails with `version_conflict` if `message` is not the current version. */
  async edit(channel: Channel, message: Message, epoch: string, payload: Payload) {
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
    return (await this.call<ReactionsResponse>("/channel/reactions", { ...channelFields(channel), cursor })).data;
  }

  async changeSettings(channel: Channel, fields: Partial<Settings>) {
    await this.call("/conversations/settings", { ...channelFields(channel), ...fields });
  }

  /** Returns one page of the conversation settings that have changed after `cursor`. */
  async settings(cursor: string) {
    return (await this.call<ConversationSettingsResponse>("/conversations/settings/sync", { cursor })).data;
  }

  async markRead(channel: Channel, seq: number) {
    await this.call("/conversations/read", { ...channelFields(channel), message_seq: seq });
  }

  /** Returns one page of the readers of message `seq`, or of the other users' read positions if `seq` is 0. */
  async readers(channel: Channel, seq: number, cursor = "") {
    const body = { ...channelFields(channel), message_seq: seq, cursor, limit: READERS_PAGE_SIZE };
    return (await this.call<ReceiptsResponse>("/channel/receipts", body)).data;
  }

  /** Retries after a lost response or a temporary failure. That is safe, because all calls above are idempotent. */
  private async call<T>(path: string, body: object, attempt = 1): Promise<{ data: T; epoch: string }> {
    const response = await fetch(this.url + path, {
      method: "POST",
      // This scheme takes every kind of token. An app that uses only JWTs can send `Bearer ${token}` instead.
      headers: { Authorization: `Basic ${encodeText(`${this.uid.replaceAll(":", "#")}:${this.token}`)}` },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(API_TIMEOUT_MS),
    }).catch(() => undefined);
    const data = await response?.json().catch(() => undefined);
    if (data && response?.ok) return { data, epoch: response.headers.get("X-WK-Content-Epoch") ?? "0" };
    if ((!data || [429, 503].includes(data.status)) && attempt < API_ATTEMPTS_MAX) {
      await new Promise((resolve) => setTimeout(resolve, API_RETRY_DELAY_MS));
      return this.call(path, body, attempt + 1);
    }
    if (data) throw Object.assign(new Error(data.msg), { code: data.code });
    throw new Error(
      t("The client API at {0} is unreachable. Other hosts need --client-api and user tokens.", this.url),
    );
  }
}
