// Keeps the user's conversation settings equal to those on the server.

import type { ClientApi } from "./api.js";
import { type Channel, type Settings, channelKey } from "./conversation.js";
import { TIMER_MAX_MS } from "./limits.js";
import { TaskQueue } from "./queue.js";

const DEFAULTS: Settings = { notify: "all", mute_until: 0, pinned: false };

export const isMuted = ({ mute_until }: Settings) => mute_until * 1000 > Date.now();

export class SettingsSync {
  private readonly entries = new Map<string, { channel: Channel; settings: Settings }>();
  private readonly queue = new TaskQueue();
  private cursor = "";
  private timer?: ReturnType<typeof setTimeout>;

  /** `onMuteEnd` is called when a mute may have ended. The server sends no event for that. */
  constructor(
    private readonly api: ClientApi,
    private readonly onMuteEnd: () => void,
  ) {}

  of(channel: Channel) {
    return this.entries.get(channelKey(channel))?.settings ?? DEFAULTS;
  }

  get pinned() {
    return [...this.entries.values()].filter(({ settings }) => settings.pinned).map(({ channel }) => channel);
  }

  /** Sends only the changed fields, so that it cannot undo another device's change of another field. */
  change(channel: Channel, fields: Partial<Settings>) {
    return this.queue.push(() => this.api.changeSettings(channel, fields)).finally(() => this.load());
  }

  /** Reads the changes since the last call. */
  load() {
    return this.queue.run("load", () => this.readFeed().finally(() => this.watchMutes()));
  }

  stop() {
    clearTimeout(this.timer);
  }

  private async readFeed() {
    const page = await this.api.settings(this.cursor);
    if (page.reset_required) this.entries.clear();
    for (const { channel_id: id, channel_type: type, settings } of page.conversations) {
      this.entries.set(channelKey({ id, type }), { channel: { id, type }, settings });
    }
    this.cursor = page.next_cursor;
    if (page.more) await this.readFeed();
  }

  private watchMutes() {
    clearTimeout(this.timer);
    const remaining = [...this.entries.values()].map(({ settings }) => settings.mute_until * 1000 - Date.now());
    if (!remaining.some((ms) => ms > 0)) return;
    const delay = Math.min(TIMER_MAX_MS, ...remaining.filter((ms) => ms > 0));
    this.timer = setTimeout(() => {
      this.watchMutes();
      this.onMuteEnd();
    }, delay);
  }
}
