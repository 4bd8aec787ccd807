// Message payloads. They are opaque to the server; the type numbers follow the convention of the WuKongIM SDKs.

import { type Message, SYSTEM } from "../../client/src";
import { t } from "./i18n";
import { AVATAR_SIDE, IMAGE_SIDE_MAX, IMAGE_URL_MAX } from "./limits";

export const TEXT = 1;
export const IMAGE = 2;
export const FILE = 8;
export const COMMAND = 99;
/** The server replaces the payload of a recalled message with this type. */
export const RECALLED = 1006;
/** The range of the system content types. */
const NOTICE_MIN = 1000;
const NOTICE_MAX = 2000;

export type Payload =
  | { type: typeof TEXT; content: string; mention?: object; reply?: object }
  | { type: typeof IMAGE; url: string; width?: number; height?: number }
  | { type: typeof FILE; url: string; name: string; size: number }
  | { type: typeof RECALLED };

/** Stands for all members in a list of mentioned users. It is not a valid uid. */
export const ALL_MEMBERS = "@";

/** A message that the user has not sent yet. */
export interface Draft {
  text: string;
  /** The label that was inserted for each mentioned uid. It counts only while it is still in the text. */
  mentions: Map<string, string>;
  replyTo?: Message;
}

export const text = (content: string): Payload => ({ type: TEXT, content });

/**
 * Returns the text of a notice, such as "Ann added Bob", or undefined for any other message. Only the system's messages
 * count, because a user could send the same payload.
 */
export function noticeText({ from, payload }: Message, userName = (uid: string) => uid) {
  const { type, content, extra } = Object(payload);
  const isNotice = from === SYSTEM && type >= NOTICE_MIN && type <= NOTICE_MAX && type !== RECALLED;
  if (!isNotice || typeof content !== "string") return undefined;
  return content.replace(/\{(\d+)\}/g, (placeholder, n) => {
    const { uid, name } = Object(extra?.[n]);
    if (uid && typeof uid === "string") return userName(uid);
    return typeof name === "string" ? name : placeholder;
  });
}

/** Validates an untrusted payload. A payload in an unknown format is returned as plain text. */
export function payloadOf({ payload, streamText }: Message): Payload {
  const { type, content, url, name, size } = Object(payload);
  if (type === RECALLED) return { type };
  if (streamText) return text(streamText);
  if (type === IMAGE && typeof url === "string") return { type, url };
  if (type === FILE && typeof url === "string" && typeof name === "string") {
    return { type, url, name, size: typeof size === "number" ? size : 0 };
  }
  if (typeof content === "string") return text(content);
  try {
    return text(typeof payload === "string" ? payload : (JSON.stringify(payload) ?? ""));
  } catch {
    // Deeply nested JSON can be parsed, but overflows the stack here.
    return text("…");
  }
}

/** Returns a text that stands for a message in a list or a quote. */
export function summarize(message: Message, userName?: (uid: string) => string) {
  const notice = noticeText(message, userName);
  if (notice !== undefined) return notice;
  const payload = payloadOf(message);
  if (payload.type === RECALLED) return t("Message recalled");
  if (payload.type === IMAGE) return t("Image");
  return payload.type === TEXT ? payload.content : payload.name;
}

/** Returns the seq of the message that this one replies to, or 0. */
export function repliedSeq({ payload }: Message): number {
  const seq = Object(payload).reply?.message_seq;
  return Number.isInteger(seq) && seq > 0 ? seq : 0;
}

/** A reply does not repeat the original's content, which a recall could not remove and a new member may not see. */
export function fromDraft({ text, mentions, replyTo }: Draft): Payload {
  const mentioned = [...mentions].filter(([, label]) => text.includes(label)).map(([uid]) => uid);
  const uids = mentioned.filter((uid) => uid !== ALL_MEMBERS);
  const mention = mentioned.length > 0 ? { all: Number(mentioned.includes(ALL_MEMBERS)), uids } : undefined;
  const reply = replyTo && { message_id: replyTo.id, message_seq: replyTo.seq, from_uid: replyTo.from };
  return { type: TEXT, content: text.trim(), mention, reply };
}

/** Returns the payload for a file that was uploaded to `url`. */
export async function attachment(file: File, url: string): Promise<Payload> {
  const isInline = /^image\/(png|jpeg|gif|webp|avif)$/.test(file.type);
  const bitmap = isInline && (await createImageBitmap(file).catch(() => undefined));
  if (!bitmap) return { type: FILE, url, name: file.name, size: file.size };
  return { type: IMAGE, url, width: bitmap.width, height: bitmap.height };
}

const decodeImage = (file: File) =>
  createImageBitmap(file).catch(() => {
    throw new Error(t("{0} is not a supported image. Try a PNG or JPEG file.", file.name));
  });

/** Crops an image to a small square. */
export async function avatarImage(file: File) {
  const [bitmap, canvas] = [await decodeImage(file), new OffscreenCanvas(AVATAR_SIDE, AVATAR_SIDE)];
  const side = Math.min(bitmap.width, bitmap.height);
  const [left, top] = [(bitmap.width - side) / 2, (bitmap.height - side) / 2];
  canvas.getContext("2d")!.drawImage(bitmap, left, top, side, side, 0, 0, AVATAR_SIDE, AVATAR_SIDE);
  return canvas.convertToBlob({ type: "image/webp" });
}

/** Scales an image down until it fits in a message as a data URL. This needs no bucket. */
export async function inlineImage(file: File): Promise<Payload> {
  const bitmap = await decodeImage(file);
  const canvas = document.createElement("canvas");
  for (let scale = Math.min(1, IMAGE_SIDE_MAX / Math.max(bitmap.width, bitmap.height)); ; scale *= 0.6) {
    const width = (canvas.width = Math.ceil(bitmap.width * scale));
    const height = (canvas.height = Math.ceil(bitmap.height * scale));
    canvas.getContext("2d")?.drawImage(bitmap, 0, 0, width, height);
    const url = canvas.toDataURL("image/webp", 0.85);
    if (url.length <= IMAGE_URL_MAX) return { type: IMAGE, url, width, height };
  }
}
