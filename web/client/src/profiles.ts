// Names and avatars of users and groups, the directory, the online query, and the user's privacy and block list.

import type { Profile } from "./api-types.js";
import { type ClientApi, type RequestOf, batches, channelFields, toChannel } from "./api.js";
import { type Channel, PERSON, channelKey } from "./conversation.js";
import { TaskQueue } from "./queue.js";

/** An omitted field keeps its value. */
export type ProfileFields = Partial<Pick<Profile, "name" | "avatar" | "extra">>;

/** The characters that change the direction of the text that follows. */
const BIDI_CONTROLS = /[\u202a-\u202e\u2066-\u2069]/g;
/** Matches a name that could imitate the ID in a label. */
const IMITATED_ID = /[(（].*[@#＠＃]/su;

function normalize(name: string) {
  const visible = name.normalize("NFKC").replace(/[\s\p{Default_Ignorable_Code_Point}]/gu, "");
  return visible.toLowerCase();
}

export class Profiles {
  /** The users whom this user has blocked. */
  blocked: string[] = [];

  private readonly cache = new Map<string, Profile>();
  /** The result of the last search. */
  private searched: Profile[] = [];
  /** The keys of the profiles in `cache` and `searched` by their skeletons and uids, built on demand. */
  private keysByName?: Map<string, Set<string>>;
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

  /** Returns whether the name of `uid` looks like that of another known user or group, or like another uid. */
  isNameShared(uid: string) {
    const profile = this.cache.get(channelKey({ id: uid, type: PERSON }));
    return !!profile?.name && this.looksLikeAnother(profile);
  }

  /** Returns the text to display: the name, with the ID if it could be mistaken, as in "Ann (@u17)" or "Ann (#g4)". */
  label(profile: Profile) {
    const { id, type } = toChannel(profile);
    if (!profile.name) return id;
    const name = profile.name.replace(BIDI_CONTROLS, "");
    const isSuspect = !profile.skeleton || name !== profile.name || IMITATED_ID.test(name);
    return isSuspect || this.looksLikeAnother(profile) ? `${name} (${type === PERSON ? "@" : "#"}${id})` : name;
  }

  /** Finds up to 20 users by the start of a word of their name, or by any part of a Chinese name. */
  async search(query: string) {
    const { data } = await this.api.call("/directory/search", { query });
    this.searched = data.profiles;
    this.keysByName = undefined;
    return data;
  }

  /** Changes the user's privacy settings, and returns all of them. Without `fields`, it only reads them. */
  async privacy(fields: RequestOf<"/user/privacy"> = {}) {
    return (await this.api.call("/user/privacy", fields)).data;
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
      this.keysByName = undefined;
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

  /** Invalidates all profiles, because the hint about a new name can be lost, and drops the unused ones. */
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

  private looksLikeAnother(profile: Profile) {
    if (!this.keysByName) {
      this.keysByName = new Map();
      for (const known of [...this.cache.values(), ...this.searched]) {
        const channel = toChannel(known);
        for (const name of channel.type === PERSON ? [known.skeleton, `@${normalize(channel.id)}`] : [known.skeleton])
          this.keysByName.set(name, (this.keysByName.get(name) ?? new Set<string>()).add(channelKey(channel)));
      }
    }
    const owners = [profile.skeleton, `@${normalize(profile.name)}`].flatMap((name) => [
      ...(this.keysByName!.get(name) ?? []),
    ]);
    return owners.some((key) => key !== channelKey(toChannel(profile)));
  }

  private loadPending() {
    const channels = this.pending.splice(0);
    this.runInBackground(() => this.load(channels));
  }
}
