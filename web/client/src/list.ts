// Keeps the user's conversation list equal to that on the server, and reads only the entries that have changed.

import type { Conversation as Entry } from "./api-types.js";
import { type ClientApi, toMessage } from "./api.js";
import { type Channel, Conversation, type Message, channelKey } from "./conversation.js";
import { ChatError } from "./errors.js";
import { TaskQueue } from "./queue.js";
import type { Sync } from "./sync.js";

/** The state of a conversation before a request. The response may be older than anything that has happened since. */
interface Snapshot {
  messages: Message[];
  reportedReadSeq: number;
}

export class ConversationList {
  private readonly conversations = new Map<string, Conversation>();
  private readonly queue = new TaskQueue();
  private version = 0n;

  constructor(
    private readonly api: ClientApi,
    private readonly sync: Sync,
    private readonly uid: string,
  ) {}

  get all() {
    return [...this.conversations.values()];
  }

  get({ id, type }: Channel) {
    const key = channelKey({ id, type });
    const conversation = this.conversations.get(key) ?? new Conversation(id, type, this.uid);
    this.conversations.set(key, conversation);
    return conversation;
  }

  /** Fails with `unavailable` after a partial response, whose entries are still applied. */
  load() {
    return this.queue.run("load", () => this.readChanges());
  }

  private async readChanges(): Promise<void> {
    const before = new Map(
      this.all.map((each) => [each, { messages: each.stored, reportedReadSeq: each.reportedReadSeq }]),
    );
    // The server reports the removal of a conversation only if the request names it.
    const listed = this.all.filter((each) => each.entry || (each.isListed && !each.isFollowed));
    const seqs = listed.map(({ id, type, entry, lastSeq }) => `${id}:${type}:${entry?.last_msg_seq ?? lastSeq}`);
    const body = { msg_count: 1, version: String(this.version), last_msg_seqs: seqs.join("|") };
    const { data, headers } = await this.api.call("/conversation/sync", body);
    const outdated = data.flatMap((entry) => {
      const conversation = this.get({ id: entry.channel_id, type: entry.channel_type });
      return applyEntry(conversation, entry, before.get(conversation)) ? [conversation] : [];
    });
    // After a restore, the versions can be lower than the previous one.
    const versions = data.map(({ version_str }) => BigInt(version_str ?? 0));
    this.version = versions.reduce((a, b) => (a > b ? a : b), 0n) || this.version;
    for (const conversation of outdated) await this.sync.load(conversation);
    if (headers.has("X-WK-Partial"))
      throw new ChatError("unavailable", "Some conversations are unavailable. Try again.");
    if (headers.has("X-WK-Truncated") && String(this.version) !== body.version) await this.readChanges();
  }
}

/** Sets or removes an entry. Returns true if the loaded history disagrees with it, and must be read again. */
function applyEntry(conversation: Conversation, entry: Entry, before: Snapshot = { messages: [], reportedReadSeq: 0 }) {
  const cached = before.messages.at(-1);
  conversation.entry = entry.is_deleted ? undefined : entry;
  conversation.unlistedSeq = entry.is_deleted ? (cached?.seq ?? 0) : 0;
  conversation.removeRange(1, entry.hidden_to_msg_seq ?? 0);
  // The count already includes this device's reads. Another device may have marked the conversation as unread.
  if (entry.unread > 0 && conversation.displayedSeq <= before.reportedReadSeq) {
    conversation.displayedSeq = conversation.reportedReadSeq = 0;
  }
  // `recents` omits a message that this device already has.
  const last = entry.recents.map(toMessage).at(0) ?? conversation.findBySeq(entry.last_msg_seq);
  if (conversation.cursor) {
    return cached?.seq !== last?.seq || cached?.version !== last?.version || cached?.stream !== last?.stream;
  }
  // No feed keeps the other messages current. The history replaces them when the conversation is opened.
  conversation.remove(before.messages);
  if (last) conversation.add(last);
  return false;
}
