// Message payloads. They are opaque to the server; the type numbers follow the convention of the WuKongIM SDKs.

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
export function parsePayload(payload: unknown): Payload {
  const { type, content, url } = Object(payload);
  if (type === RECALLED) return { type };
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

/** Encodes text as UTF-8 and then as base64. */
export function encodeText(plain: string): string {
  const bytes = new TextEncoder().encode(plain);
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

export function decodeText(base64: string): string {
  return new TextDecoder().decode(Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)));
}

export function decode(base64: string): Payload {
  const plain = decodeText(base64);
  try {
    return parsePayload(JSON.parse(plain));
  } catch {
    return text(plain);
  }
}

/** Returns the claims of a JWT, without verifying the JWT. Returns undefined for any other token. */
export function jwtClaims(token: string): Record<string, unknown> | undefined {
  try {
    return JSON.parse(decodeText(token.split(".")[1].replaceAll("-", "+").replaceAll("_", "/")));
  } catch {
    return undefined;
  }
}
