// What several pages know of channels, people and nodes.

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
/** `message_id` is left out: it has more digits than a number holds. */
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
  nodes: {
    id: number;
    state: string;
    error: string;
    slots_led: number;
    tcp_addr?: string;
    version?: string;
    uptime?: string;
    connections?: number;
  }[];
  slots: { id: number; leader_id: number }[];
}

/** Only what names it, for a query. */
export const channelKey = ({ channel_id, channel_type }: Channel): Channel => ({ channel_id, channel_type });

/** The two whose chat it is, if it is one. */
export function participants({ channel_id, channel_type }: Channel): string[] | undefined {
  const uids = channel_id.replace(/____cmd$/, "").split("@");
  return [PERSON, AGENT].includes(channel_type) && uids.length === 2 ? uids.sort() : undefined;
}

/** A channel as `uid` names it, in the form that is the same for everybody. */
export function canonicalChannel(uid: string, { channel_id, channel_type }: Channel): Channel {
  const short = [PERSON, AGENT].includes(channel_type) && !channel_id.includes("@");
  return { channel_id: short ? `${uid}@${channel_id}` : channel_id, channel_type };
}

/** Asks for everything in a channel, also for what only some members see. */
export const unrestrictedQuery = (channel: Channel) => ({ ...channelKey(channel), login_uid: participants(channel)?.[0] ?? SYSTEM });
