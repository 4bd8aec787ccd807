// The names that the page shows for channels.

import { type Channel, GROUP, PERSON } from "../../client/src";

/** The channel type of a room: an info channel, which every user may follow, read and write without a backend. */
const ROOM = 6;

export const person = (uid: string): Channel => ({ id: uid, type: PERSON });

export const isRoom = ({ type }: Channel) => type === ROOM;

/** Parses "##lobby" as a room, "#team" as a group and "bob" as a person channel. A uid cannot contain "#". */
export function parseChannelName(name: string): Channel {
  if (name.startsWith("##")) return { id: name.slice(2), type: ROOM };
  if (name.startsWith("#")) return { id: name.slice(1), type: GROUP };
  return person(name);
}

export function nameOf({ id, type }: Channel) {
  if (type === ROOM) return `##${id}`;
  return type === PERSON ? id : `#${id}`;
}
