// Names and avatars of users and groups, the online query, and the user's block list.

import type { Profile } from "./api-types.js";
import { type ClientApi, batches, channelFields, toChannel } from "./api.js";
import { type Channel, PERSON, channelKey } from "./conversation.js";
import { TaskQueue } from "./queue.js";

/** An omitted field keeps its value. */
export type ProfileFields = Partial<Pick<Profile, "name" | "avatar" | "extra">>;

function normalize(name: string) {
  const visible = name.normalize("NFKC").replace(/[\s\p{Default_Ignorable_Code_Point}]/gu, "");
  return visible.toLowerCase();
}

export class Profiles {
  /** The users whom this user has blocked. */
  blocked: string[] = [];

  private readonly cache = new Map<string, Profile>();
  /** An index of `cache`, built on demand. */
  private uidsByName?: Map<string, Set<string>>;
  /** The keys that `of` was called with since the last `expire`. */
  private readonly requested = new Set<string>();
  private readonly pending: Channel[] = [];
  private readonly queue = new TaskQueue();

  constructor(
    private readonly api: ClientApi,
    private readonly uid: string,
    private readonly runInBackground: (task: () => Promise<unknown>) => void,
  ) {}

  /** Returns the cached profile, and loads a missing or old one. Call it while you render: requests are batched. */
  of(channel: Channel) {
    const key = channelKey(channel);
    if (!this.requested.has(key)) {
      this.requested.add(key);
      if (this.pending.push(channel) === 1) queueMicrotask(() => this.loadPending());
    }
    return this.cache.get(key);
  }

  /** Returns whether another cached user has the name of `uid` as a name or uid. Ignores case and spacing. */
  isNameShared(uid: string) {
    if (!this.uidsByName) {
      this.uidsByName = new Map();
      for (const profile of this.cache.values()) {
        const { id, type } = toChannel(profile);
        if (type !== PERSON) continue;
        for (const name of [id, profile.name || id].map(normalize))
          this.uidsByName.set(name, (this.uidsByName.get(name) ?? new Set<string>()).add(id));
      }
    }
    const name = this.cache.get(channelKey({ id: uid, type: PERSON }))?.name;
    return !!name && (this.uidsByName.get(normalize(name))?.size ?? 0) > 1;
  }

  /** Reads profiles from the server. The result for a group is undefined unless the user is a member. */
  async load(channels: Channel[]) {
    const found = new Map<string, Profile>();
    await this.queue.push(async () => {
      for (const batch of batches(channels)) {
        const body = { channels: batch.map(channelFields) };
        const { data } = await this.api.call("/profile/get", body);
        data.profiles.forEach((profile) => found.set(channelKey(toChannel(profile)), profile));
      }
      channels.forEach((channel) => this.cache.delete(channelKey(channel)));
      found.forEach((profile, key) => this.cache.set(key, profile));
      this.uidsByName = undefined;
    });
    return channels.map((channel) => found.get(channelKey(channel)));
  }

  /** Changes the user's own profile. */
  async set(fields: ProfileFields) {
    await this.api.call("/profile/set", fields);
    this.invalidate({ id: this.uid, type: PERSON });
  }

  /** Makes the next `of` read this profile again. */
  invalidate(channel: Channel) {
    this.requested.delete(channelKey(channel));
  }

  /** Invalidates all profiles, because the server does not announce a user's new name, and drops the unused ones. */
  expire() {
    for (const key of this.cache.keys()) if (!this.requested.has(key)) this.cache.delete(key);
    this.requested.clear();
  }

  /** Returns those of up to 100 users who are online. */
  async online(uids: string[]) {
    return (await this.api.call("/user/online", { uids })).data.uids;
  }

  async setBlocked(uid: string, isBlocked: boolean) {
    await this.api.call(isBlocked ? "/user/block" : "/user/unblock", { uids: [uid] });
    await this.loadBlocked();
  }

  loadBlocked() {
    return this.queue.run("blocked", async () => {
      this.blocked = (await this.api.call("/user/blocked", {})).data.uids;
    });
  }

  private loadPending() {
    const channels = this.pending.splice(0);
    this.runInBackground(() => this.load(channels));
  }
}
