// Conversions between text, base64 and JSON.

export const utf8 = (plain: string) => new TextEncoder().encode(plain);

/** Encodes text as UTF-8 and then as base64. */
export const encodeText = (plain: string) =>
  btoa(Array.from(utf8(plain), (byte) => String.fromCharCode(byte)).join(""));

export const decodeText = (base64: string) =>
  new TextDecoder().decode(Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)));

/** Returns the JSON value in `plain`, or `plain` itself if it is not JSON. */
export function parseJson(plain: string): unknown {
  try {
    return JSON.parse(plain);
  } catch {
    return plain;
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
