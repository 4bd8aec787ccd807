// API types and helpers for channels, users and nodes that several pages share.

import type { ChannelInfo, ChannelRef } from "../../api-types";

export const PERSON = 1;
const AGENT = 11;
export const SYSTEM = "____system";

export type Channel = ChannelRef;
export interface Page<T> {
  items: T[];
  next: string;
}
export type Flags = Partial<Pick<ChannelInfo, "ban" | "disband" | "send_ban" | "whitelist_only">>;

/** Returns only the fields that identify a channel, for use in a request. */
export const channelKey = ({ channel_id, channel_type }: Channel): Channel => ({ channel_id, channel_type });

/** Returns the two participants of a person or agent channel, sorted. Undefined for other channels. */
export function participants({ channel_id, channel_type }: Channel): string[] | undefined {
  const uids = channel_id.replace(/____cmd$/, "").split("@");
  return [PERSON, AGENT].includes(channel_type) && uids.length === 2 ? uids.sort() : undefined;
}

/** Converts a channel from the point of view of `uid` to the "a@b" form, which does not depend on the viewer. */
export function canonicalChannel(uid: string, { channel_id, channel_type }: Channel): Channel {
  const short = [PERSON, AGENT].includes(channel_type) && !channel_id.includes("@");
  return { channel_id: short ? `${uid}@${channel_id}` : channel_id, channel_type };
}

/** Returns request fields that read all messages of a channel, including those with a restricted audience. */
export const unrestrictedQuery = (channel: Channel) => ({
  ...channelKey(channel),
  login_uid: participants(channel)?.[0] ?? SYSTEM,
});
