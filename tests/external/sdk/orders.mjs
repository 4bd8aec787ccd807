// What every driver in JavaScript begins with: orders are lines of JSON on stdin, events lines of JSON on stdout.

import { createInterface } from "node:readline";
import WebSocket from "ws";

// The SDKs log with these; stdout is ours.
console.log = console.debug = console.error;
// Node 22 has one of its own; the tests want the same everywhere.
globalThis.WebSocket = WebSocket;

export const tell = (event) => process.stdout.write(JSON.stringify(event) + "\n");

const failed = (error) => tell({ event: "fault", text: String(error?.stack ?? error) });
for (const name of ["uncaughtException", "unhandledRejection"]) process.on(name, failed);

export function obey(orders) {
  createInterface({ input: process.stdin })
    .on("line", (line) => {
      const order = JSON.parse(line);
      Promise.resolve().then(() => orders[order.order](order)).catch(failed);
    })
    .on("close", () => process.exit(0));
}

// Where the API says that clients connect.
export async function route(api, uid) {
  const answer = await (await fetch(`${api}/route?uid=${uid}`)).json();
  return answer.wss_addr || answer.ws_addr;
}
