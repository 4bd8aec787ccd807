// The user's groups and their members. The server checks the user's role for each change.

import type { ChannelRef } from "./api-types.js";
import { type ClientApi, type Path, type RequestOf, type ResponseOf, channelFields, toChannel } from "./api.js";
import { type Channel, newId } from "./conversation.js";
import { BATCH_SIZE, LIST_PAGES_MAX, MEMBERS_PAGE_SIZE } from "./limits.js";
import type { ProfileFields } from "./profiles.js";

type PagedPath = "/group/members" | "/group/list" | "/group/moderation";

export const Role = { member: 0, owner: 1, admin: 2 } as const;

export interface GroupFields extends ProfileFields {
  /** "admins" makes an announcement group. */
  post?: "all" | "admins";
  /** "joined" hides the earlier messages from new members. */
  history?: "all" | "joined";
}

export class Groups {
  /** `onChanged` is called after each change that this client makes. */
  constructor(
    private readonly api: ClientApi,
    private readonly onChanged: (group: Channel) => Promise<void>,
  ) {}

  /** Creates a group that this user owns, with up to 100 other members. */
  async create(uids: string[], fields: GroupFields = {}) {
    const { data } = await this.api.call("/group/create", { ...fields, uids, request_id: newId() });
    await this.onChanged(toChannel(data));
    return { ...toChannel(data), invited: data.invited };
  }

  set(group: Channel, fields: GroupFields) {
    return this.change("/profile/set", group, fields);
  }

  /** Returns the users who have got an invitation instead. */
  async add(group: Channel, uids: string[]) {
    return (await this.change("/group/add", group, { uids })).invited;
  }

  remove(group: Channel, uids: string[]) {
    return this.change("/group/remove", group, { uids });
  }

  /** `Role.owner` transfers the group, and makes the previous owner an admin. Returns false for an invitation. */
  async setRole(group: Channel, uid: string, role: number) {
    return (await this.change("/group/role", group, { member_uid: uid, role })).invited.length === 0;
  }

  /** Reads the invitations that this user can accept. */
  async invitations() {
    return (await this.api.call("/group/invitations", {})).data.invitations;
  }

  /** `ownership` is that field of the invitation. */
  accept(group: Channel, ownership = false) {
    return this.change("/group/accept", group, { ownership });
  }

  async decline(group: Channel) {
    await this.api.call("/group/decline", channelFields(group));
  }

  uninvite(group: Channel, uids: string[]) {
    return this.change("/group/uninvite", group, { uids });
  }

  /** Returns a text for `join`. By default, it works for 7 days and 100 users. */
  async createLink(group: Channel, limits: { seconds?: number; uses?: number } = {}) {
    return (await this.api.call("/group/link/create", { ...channelFields(group), ...limits })).data.link;
  }

  async revokeLink(link: string) {
    await this.api.call("/group/link/revoke", { link });
  }

  /** Reads the name and the size of a link's group. */
  async preview(link: string) {
    return (await this.api.call("/group/preview", { link })).data;
  }

  async join(link: string) {
    const group = toChannel((await this.api.call("/group/join", { link })).data);
    await this.onChanged(group);
    return group;
  }

  /** 0 seconds end the mute. */
  mute(group: Channel, uids: string[], seconds: number) {
    return this.change("/group/mute", group, { uids, seconds });
  }

  ban(group: Channel, uids: string[]) {
    return this.change("/group/ban", group, { uids });
  }

  unban(group: Channel, uids: string[]) {
    return this.change("/group/unban", group, { uids });
  }

  /** Reads the bans, mutes, invitations and links. An ordinary member gets only the own mute. */
  async moderation(group: Channel) {
    const pages = await this.readPages("/group/moderation", channelFields(group));
    return {
      banned: pages.flatMap((page) => page.banned),
      muted: pages.flatMap((page) => page.muted),
      invitations: pages.flatMap((page) => page.invitations),
      links: pages[0]!.links,
    };
  }

  leave(group: Channel) {
    return this.change("/group/leave", group, {});
  }

  disband(group: Channel) {
    return this.change("/group/disband", group, {});
  }

  /** Reads the first 5,000 members. */
  async members(group: Channel) {
    const body = { ...channelFields(group), limit: MEMBERS_PAGE_SIZE };
    return (await this.readPages("/group/members", body)).flatMap((page) => page.members);
  }

  /** Reads the user's groups, including those without messages. */
  async list() {
    const pages = await this.readPages("/group/list", { limit: BATCH_SIZE });
    return pages.flatMap((page) => page.groups);
  }

  private async readPages<P extends PagedPath>(path: P, body: RequestOf<P>) {
    const pages: ResponseOf<P>[] = [];
    do {
      const cursor = pages.at(-1)?.next_cursor;
      pages.push((await this.api.call(path, { ...body, cursor })).data);
    } while (pages.at(-1)!.more && pages.length < LIST_PAGES_MAX);
    return pages;
  }

  private async change<P extends Path>(path: P, group: Channel, fields: Omit<RequestOf<P>, keyof ChannelRef>) {
    const { data } = await this.api.call(path, { ...channelFields(group), ...fields } as RequestOf<P>);
    await this.onChanged(group);
    return data;
  }
}
