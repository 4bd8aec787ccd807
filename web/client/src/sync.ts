// Keeps the cached messages, reactions and read positions of each conversation equal to those on the server.

import type { ClientApi } from "./api.js";
import { type Conversation, type Message, newId } from "./conversation.js";
import { errorCode } from "./errors.js";
import { CACHED_HISTORIES_MAX, CACHED_MESSAGES_MAX, GAP_PAGES_MAX, SEEK_PAGES_MAX, SEEK_PAGE_SIZE } from "./limits.js";
import { TaskQueue } from "./queue.js";

export class Sync {
  /** Whether the server runs without `--read-receipts`. */
  receiptsDisabled = false;

  private readonly queues = new Map<Conversation, TaskQueue>();
  /** The conversations with a loaded history. The least recently synced comes first. */
  private readonly loaded = new Set<Conversation>();

  /** `onChange` is called after each step that may have changed a conversation. */
  constructor(
    private readonly api: ClientApi,
    private readonly onChange: () => void,
    private readonly isInUse: (conversation: Conversation) => boolean,
  ) {}

  /** Reads the changes of the cached messages, and the newest messages. */
  load(conversation: Conversation) {
    return this.enqueue(conversation, "load", async () => {
      if (!(await this.readFeed(conversation))) return;
      await this.readNewest(conversation);
      await this.readReactions(conversation);
    });
  }

  loadOlder(conversation: Conversation, count?: number) {
    return this.enqueue(conversation, "older", async () => {
      const last = conversation.completeFromSeq - 1;
      if (last < 1) return;
      conversation.capacity = conversation.messages.length + CACHED_MESSAGES_MAX;
      const { messages, totals, hasOlder } = await this.api.history(conversation, last, count);
      // If pushes have displaced the oldest messages, the page would leave a gap.
      if (conversation.completeFromSeq > last + 1) return;
      conversation.updateReactions(totals);
      conversation.completeFromSeq = totals[0]?.message_seq ?? 0;
      conversation.hasOlder = hasOlder;
      messages.forEach((message) => conversation.add(message));
    });
  }

  /** Loads up to 2,000 older messages to reach `seq`. Returns that message, unless it is deleted or too far back. */
  async loadUntil(conversation: Conversation, seq: number) {
    for (let n = 0; n < SEEK_PAGES_MAX && conversation.hasOlder && conversation.completeFromSeq > seq; n++) {
      await this.loadOlder(conversation, SEEK_PAGE_SIZE);
    }
    return conversation.findBySeq(seq);
  }

  /** Handles the event that message `seq` has changed. The event has no content. */
  onMessageUpdated(conversation: Conversation, seq: number) {
    conversation.markSynced(seq);
    return this.loadUpdates(conversation);
  }

  /** Edits a message. Reads the feed even after a failure, so that the user sees the version that has won. */
  edit(conversation: Conversation, message: Message, payload: unknown) {
    const edited = this.api.edit(conversation, message, conversation.epoch, payload);
    return edited.finally(() => this.loadUpdates(conversation));
  }

  recall(conversation: Conversation, message: Message) {
    return this.api.recall(conversation, message).finally(() => this.loadUpdates(conversation));
  }

  /** The queue keeps the user's clicks in order, even if a request is retried. */
  react(conversation: Conversation, message: Message, emoji: string) {
    const sent = this.enqueue(conversation, newId(), () => this.api.react(conversation, message, emoji));
    return sent.finally(() => this.loadReactions(conversation));
  }

  loadReactions(conversation: Conversation) {
    return this.enqueue(conversation, "reactions", () => this.readReactions(conversation));
  }

  /** Reports the displayed messages as read. */
  reportRead(conversation: Conversation) {
    return this.enqueue(conversation, "read", async () => {
      const seq = conversation.displayedSeq;
      if (seq <= conversation.reportedReadSeq) return;
      await this.api.markRead(conversation, seq);
      conversation.reportedReadSeq = seq;
    });
  }

  /** Loads the other users' read positions. One request gives the number of readers of every message. */
  loadReceipts(conversation: Conversation) {
    return this.enqueue(conversation, "receipts", async () => {
      if (conversation.isFollowed || !conversation.isAccessible) return;
      const page = await this.api.readers(conversation, 0).catch((error) => {
        this.receiptsDisabled = errorCode(error) === "receipts_disabled";
        // A blocked user and the members of a disbanded group can read the messages, but not the receipts.
        if (!this.receiptsDisabled && errorCode(error) !== "channel_not_accessible") throw error;
      });
      if (page) this.receiptsDisabled = false;
      // Former members no longer count as readers.
      if (conversation.isGroup) conversation.readSeqs.clear();
      page?.readers.forEach(({ uid, read_seq }) => conversation.updateReadSeq(uid, read_seq));
      conversation.hasMoreReaders = Boolean(page?.next_cursor);
    });
  }

  private loadUpdates(conversation: Conversation) {
    return this.enqueue(conversation, "updates", async () => void (await this.readFeed(conversation)));
  }

  /** Applies the update feed to the cached messages. Returns false if it had to read the history again instead. */
  private async readFeed(conversation: Conversation): Promise<boolean> {
    const page = await this.api.updates(conversation, conversation.cursor);
    if (page.reset_required) {
      // After a restore, even the seqs can be lower.
      if (conversation.cursor) {
        conversation.readSeqs.clear();
        conversation.syncedToSeq = 0;
      }
      conversation.reportedReadSeq = 0;
      // The cursor is older than this read, so the feed has every change that the read misses.
      await this.reload(conversation);
      conversation.cursor = page.next_update_cursor;
      return false;
    }
    page.deleted.forEach(({ from_seq, to_seq }) => conversation.removeRange(from_seq, to_seq));
    page.updates.forEach(({ seq }) => conversation.markSynced(seq));
    page.updates.filter(({ seq }) => conversation.findBySeq(seq)).forEach((message) => conversation.add(message));
    conversation.cursor = page.next_update_cursor;
    return !page.more || this.readFeed(conversation);
  }

  private async readReactions(conversation: Conversation): Promise<void> {
    if (!conversation.reactionCursor) return;
    const page = await this.api.reactions(conversation, conversation.reactionCursor);
    if (page.reset_required) return this.reload(conversation);
    conversation.updateReactions(page.messages);
    conversation.reactionCursor = page.next_cursor;
    if (page.more) await this.readReactions(conversation);
  }

  /** Replaces the cached messages and reactions. The history has the totals, so earlier changes are skipped. */
  private async reload(conversation: Conversation) {
    const { latest_cursor } = await this.api.reactions(conversation);
    conversation.reactions.clear();
    conversation.isEndUnknown = true;
    await this.readNewest(conversation, conversation.stored);
    conversation.reactionCursor = latest_cursor;
  }

  /** Reads the newest page of the history, which replaces the messages in `outdated`. */
  private async readNewest(conversation: Conversation, outdated?: Message[]) {
    const cached = conversation.stored;
    const { messages, totals, hasOlder, epoch } = await this.readPages(conversation, outdated ? 0 : GAP_PAGES_MAX);
    const first = totals[0]?.message_seq ?? 0;
    const last = totals.at(-1)?.message_seq ?? 0;
    conversation.markSynced(last);
    // The page also decides on the late pushes that have arrived during the request.
    cached.push(...conversation.stored.filter(({ seq }) => seq! <= last));
    conversation.remove(outdated ?? []);
    // No feed reports that a message has expired, or that the user has deleted the conversation.
    const seqs = new Set(messages.map(({ seq }) => seq));
    conversation.remove(cached.filter(({ seq }) => !seqs.has(seq) && (!hasOlder || seq! >= first)));
    conversation.hasOlder &&= hasOlder;
    // Keep older messages only if there is no gap between them and this page.
    if (outdated || first > conversation.completeToSeq + 1) {
      conversation.removeRange(0, first - 1);
      conversation.completeFromSeq = first;
      conversation.hasOlder = hasOlder;
    }
    conversation.completeFromSeq = Math.min(conversation.completeFromSeq, first);
    messages.forEach((message) => conversation.add(message));
    conversation.updateReactions(totals);
    conversation.setCompleteTo(last);
    conversation.epoch = epoch;
    conversation.isAccessible = true;
  }

  /** Returns the newest page, joined with up to `extraPages` older ones that connect it to the cached messages. */
  private async readPages(conversation: Conversation, extraPages: number) {
    const page = await this.api.history(conversation);
    for (let n = 0; n < extraPages && page.hasOlder; n++) {
      const last = (page.totals[0]?.message_seq ?? 0) - 1;
      if (last <= conversation.completeToSeq) break;
      const older = await this.api.history(conversation, last);
      page.messages.unshift(...older.messages);
      page.totals.unshift(...older.totals);
      page.hasOlder = older.hasOlder;
    }
    return page;
  }

  /** Runs one task per conversation at a time. A slow history response could otherwise undo a change from the feed. */
  private async enqueue(conversation: Conversation, name: string, task: () => Promise<void>) {
    const queue = this.queues.get(conversation) ?? new TaskQueue();
    this.queues.set(conversation, queue);
    const done = queue.run(name, () => conversation.replayEventsDuring(task));
    await done.catch((error) => {
      if (errorCode(error) !== "channel_not_accessible") throw error;
      conversation.isAccessible = false;
      conversation.remove(conversation.stored);
      conversation.cursor = "";
      conversation.displayedSeq = 0;
      conversation.hasOlder = false;
    });
    this.loaded.delete(conversation);
    if (conversation.cursor) this.loaded.add(conversation);
    this.dropOldHistories();
    this.onChange();
  }

  private dropOldHistories() {
    for (const oldest of this.loaded) {
      if (this.loaded.size <= CACHED_HISTORIES_MAX) return;
      if (this.isInUse(oldest)) continue;
      this.loaded.delete(oldest);
      this.enqueue(oldest, "drop", async () => {
        if (!this.isInUse(oldest)) oldest.dropHistory();
      });
    }
  }
}
