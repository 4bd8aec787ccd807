// API types and helpers for channels, users and nodes that several pages share.

export const PERSON = 1;
const AGENT = 11;
export const SYSTEM = "____system";

export type Channel = { channel_id: string; channel_type: number };
export interface Page<T> {
  items: T[];
  next: string;
}
export interface Flags {
  ban: number;
  disband: number;
  send_ban: number;
  whitelist_only?: number;
}
export interface ListedChannel extends Channel, Flags {
  slot: number;
  last_seq: number;
  subscriber_count: number;
}
export interface ChannelInfo extends Flags {
  subscriber_count: number;
  blacklist_count: number;
  whitelist_count: number;
}
export interface Device {
  device_flag: number;
  device_level: number;
  has_token: boolean;
}
export interface User {
  uid: string;
  devices: Device[];
}
export interface Membership {
  subscriber: boolean;
  subscribed_at_ms: number | null;
  blacklisted: boolean;
  whitelisted: boolean;
  position: { live: boolean; read_seq: number; deleted_to: number } | null;
}
/** A stored message. `message_id` is omitted because it exceeds the precision of a JavaScript number. */
export interface Message {
  message_idstr: string;
  client_msg_no: string;
  message_seq: number;
  from_uid: string;
  timestamp: number;
  payload: string;
  stream_data?: string;
}
export interface MessageLocation extends Channel {
  message_seq: number;
  message_idstr: string;
}
export interface LocateResponse {
  items: MessageLocation[];
  complete: boolean;
}
export interface ClusterStatus {
  node_id: number;
  /** Empty on a standalone node. */
  cluster_id: string;
  healthy: boolean;
  feature_level: number;
  replication_factor: number;
  failures_survived: number | null;
  slots_under_replicated: number;
  settings_change_unfinished: boolean;
  warnings: string[];
  paused: boolean;
  changes: { kind: string; node_id: number; slots: number[]; description: string; waits_for: string }[];
  moves: {
    slot: number;
    from: number[];
    to: number[];
    stage: string;
    channels_copied: number;
    bytes_copied: number;
    blocked: boolean;
    waits_for: string;
  }[];
  moves_left: number;
  nodes: {
    id: number;
    state: string;
    membership: string;
    zone: string;
    error: string;
    slots_led: number;
    replicas: number;
    replicas_in_sync: number;
    channels_copied: number;
    bytes_copied: number;
    can_stop: boolean;
    stop_blocker: string;
    tcp_addr?: string;
    version?: string;
    supported_feature_level?: number;
    uptime?: string;
    connections?: number;
  }[];
  slots: { id: number; leader_id: number }[];
}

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
