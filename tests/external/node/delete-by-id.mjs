// A backend that deletes messages by the ids that JSON.parse returns. API and TCP hold the server's addresses.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";

const COUNT = 90;

async function post(path, fields, status = 200) {
  const body = JSON.stringify({ channel_id: "team", channel_type: 2, ...fields });
  const response = await fetch(`http://${process.env.API}${path}`, { method: "POST", body });
  const text = await response.text();
  assert.equal(response.status, status, text);
  return JSON.parse(text);
}
const history = async () => (await post("/channel/messagesync", { login_uid: "ann", limit: 1000 })).messages;
const request = (id, method, params) => JSON.stringify({ jsonrpc: "2.0", id: String(id), method, params });

// Send one burst, so that many ids are from the same millisecond and differ only in their lowest bits.
await post("/channel", { subscribers: ["ann"] });
const [host, port] = process.env.TCP.split(":");
const socket = connect(Number(port), host);
socket.write(request("login", "connect", { uid: "ann", token: "any" }));
await once(socket, "data");
const send = (n) => request(n, "send", { channelId: "team", channelType: 2, clientMsgNo: `n${n}`, payload: { n } });
socket.write(Array.from({ length: COUNT }, (_, n) => send(n)).join(""));
let acks = "";
for await (const chunk of socket) {
  acks += chunk;
  if (acks.split('"messageSeq"').length > COUNT) break;
}

const messages = await history();
assert.equal(messages.length, COUNT);
assert.ok(new Set(messages.map((m) => m.message_id)).size < COUNT, "the test needs ids that round to the same number");

// A backend that uses the rounded numbers by mistake gets the remedy, and deletes nothing.
const rejection = await post("/message/delete", { message_ids: messages.map((m) => m.message_id) }, 400);
assert.match(rejection.msg, /pass the value of message_idstr/);
assert.equal((await history()).length, COUNT);

// Delete every third message, with both forms of the request.
for (const [n, { message_id, message_idstr }] of messages.entries()) {
  if (n % 3 !== 1) continue;
  const ids = n % 2 ? { message_ids: [message_idstr] } : { message_ids: [message_id], message_idstrs: [message_idstr] };
  assert.equal((await post("/message/delete", ids)).messages, 1);
}
// The id in the response to a send identifies its message too.
const { data } = await post("/message/send", { from_uid: "ann", payload: btoa("{}") });
assert.equal((await post("/message/delete", { message_ids: [data.message_idstr] })).messages, 1);

const seqs = (list) => list.map((m) => m.message_seq);
assert.deepEqual(seqs(await history()), seqs(messages.filter((_, n) => n % 3 !== 1)));
