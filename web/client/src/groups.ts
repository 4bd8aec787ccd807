// The user's groups and their members. The server checks the user's role for each change.

import type { ChannelRef } from "./api-types.js";
import { type ClientApi, type Path, type RequestOf, type ResponseOf, channelFields, toChannel } from "./api.js";
import { type Channel, newId } from "./conversation.js";
import { BATCH_SIZE, LIST_PAGES_MAX, MEMBERS_PAGE_SIZE } from "./limits.js";
import type { ProfileFields } from "./profiles.js";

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
    return toChannel(data);
  }

  set(group: Channel, fields: GroupFields) {
    return this.change("/profile/set", group, fields);
  }

  add(group: Channel, uids: string[]) {
    return this.change("/group/add", group, { uids });
  }

  remove(group: Channel, uids: string[]) {
    return this.change("/group/remove", group, { uids });
  }

  /** `Role.owner` transfers the group, and makes the previous owner an admin. */
  setRole(group: Channel, uid: string, role: number) {
    return this.change("/group/role", group, { member_uid: uid, role });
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

  private async readPages<P extends "/group/members" | "/group/list">(path: P, body: RequestOf<P>) {
    const pages: ResponseOf<P>[] = [];
    do {
      const cursor = pages.at(-1)?.next_cursor;
      pages.push((await this.api.call(path, { ...body, cursor })).data);
    } while (pages.at(-1)!.more && pages.length < LIST_PAGES_MAX);
    return pages;
  }

  private async change<P extends Path>(path: P, group: Channel, fields: Omit<RequestOf<P>, keyof ChannelRef>) {
    await this.api.call(path, { ...channelFields(group), ...fields } as RequestOf<P>);
    await this.onChanged(group);
  }
}
