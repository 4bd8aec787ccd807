// The protocol between the Rust tests (user.rs) and the JavaScript drivers.
//
// A driver reads requests from stdin and writes events to stdout, one JSON object per line. The field `command` of a
// request selects its handler, and the field `event` of an event gives its type.

import { createInterface } from "node:readline";
import WebSocket from "ws";

// Redirect the SDKs' logging to stderr, because stdout carries the events.
console.log = console.debug = console.error;
// Node.js 22 has a built-in WebSocket. Replace it so that the tests behave the same on all versions.
globalThis.WebSocket = WebSocket;

/** Writes one event to stdout. */
export const emit = (event) => process.stdout.write(JSON.stringify(event) + "\n");

const reportError = (error) => emit({ event: "error", text: String(error?.stack ?? error) });
for (const name of ["uncaughtException", "unhandledRejection"]) process.on(name, reportError);

/** Calls `handlers[request.command]` for each request, and exits when stdin is closed. */
export function serve(handlers) {
  createInterface({ input: process.stdin })
    .on("line", (line) => {
      const request = JSON.parse(line);
      Promise.resolve().then(() => handlers[request.command](request)).catch(reportError);
    })
    .on("close", () => process.exit(0));
}

/** Returns the WebSocket address that `GET /route` reports for `uid`. */
export async function route(api, uid) {
  const response = await (await fetch(`${api}/route?uid=${uid}`)).json();
  return response.wss_addr || response.ws_addr;
}
