// Message payloads. They are opaque to the server; the type numbers follow the convention of the WuKongIM SDKs.

import type { Message } from "../../client/src";
import { t } from "./i18n";
import { IMAGE_SIDE_MAX, IMAGE_URL_MAX } from "./limits";

export const TEXT = 1;
export const IMAGE = 2;
export const COMMAND = 99;
/** The server replaces the payload of a recalled message with this type. */
export const RECALLED = 1006;

export type Payload =
  | { type: typeof TEXT; content: string }
  | { type: typeof IMAGE; url: string; width?: number; height?: number }
  | { type: typeof RECALLED };

export const text = (content: string): Payload => ({ type: TEXT, content });

/** Validates an untrusted payload. A payload in an unknown format is returned as plain text. */
export function payloadOf({ payload, streamText }: Message): Payload {
  const { type, content, url } = Object(payload);
  if (type === RECALLED) return { type };
  if (streamText) return text(streamText);
  if (type === IMAGE && typeof url === "string") return { type, url };
  if (typeof content === "string") return text(content);
  return text(typeof payload === "string" ? payload : (JSON.stringify(payload) ?? ""));
}

/** Scales an image down until it fits in a message as a data URL. A real app would upload it and send its URL. */
export async function image(file: File): Promise<Payload> {
  const bitmap = await createImageBitmap(file).catch(() => {
    throw new Error(t("{0} is not a supported image. Try a PNG or JPEG file.", file.name));
  });
  const canvas = document.createElement("canvas");
  for (let scale = Math.min(1, IMAGE_SIDE_MAX / Math.max(bitmap.width, bitmap.height)); ; scale *= 0.6) {
    const width = (canvas.width = Math.ceil(bitmap.width * scale));
    const height = (canvas.height = Math.ceil(bitmap.height * scale));
    canvas.getContext("2d")?.drawImage(bitmap, 0, 0, width, height);
    const url = canvas.toDataURL("image/webp", 0.85);
    if (url.length <= IMAGE_URL_MAX) return { type: IMAGE, url, width, height };
  }
}
