// Test driver that acts as one user of easyjssdk.
//
// The SDK does not buffer messages, so the application must handle a lost connection. As the SDK's manual recommends,
// this driver keeps each message and its clientMsgNo until it is acknowledged, and resends it after a reconnect.

import { WKIM, WKIMEvent } from "easyjssdk";
import { emit, route, serve } from "./protocol.mjs";

let im;
let lastSeq = 0;
const unacked = new Map();

async function trySend(clientSeq) {
  const { to, type, payload, clientMsgNo } = unacked.get(clientSeq);
  try {
    const ack = await im.send(to, type, payload, { clientMsgNo });
    unacked.delete(clientSeq);
    emit({ event: "ack", clientSeq, id: ack.messageId, seq: ack.messageSeq, reason: ack.reasonCode });
  } catch (error) {
    // A positive code is a rejection by the server. Any other error means that the connection was lost.
    if (!(error.code > 0)) return;
    unacked.delete(clientSeq);
    emit({ event: "ack", clientSeq, id: "0", seq: 0, reason: error.code });
  }
}

serve({
  async start({ uid, token, api, addr }) {
    im = WKIM.init(addr ?? (await route(api, uid)), { uid, token });
    im.on(WKIMEvent.Connect, ({ reasonCode }) => {
      emit({ event: "status", status: 1, reason: reasonCode });
      for (const clientSeq of unacked.keys()) trySend(clientSeq);
    });
    // A reason code means that the server ended the session (status 4). Otherwise only the connection closed (0).
    im.on(WKIMEvent.Disconnect, ({ reasonCode }) =>
      emit({ event: "status", status: reasonCode ? 4 : 0, reason: reasonCode ?? 0 }),
    );
    im.on(WKIMEvent.Message, (m) =>
      emit({
        event: "recv",
        from: m.fromUid,
        id: m.messageId,
        seq: m.messageSeq,
        clientMsgNo: m.clientMsgNo,
        text: m.payload.content,
        dup: m.header?.dup,
      }),
    );
    await im.connect().catch((error) => emit({ event: "status", status: 3, reason: error.code }));
  },
  send({ to, type, text }) {
    const clientSeq = ++lastSeq;
    const payload = { type: 1, content: text };
    const clientMsgNo = crypto.randomUUID();
    unacked.set(clientSeq, { to, type, payload, clientMsgNo });
    emit({ event: "sent", clientSeq, clientMsgNo, payload: JSON.stringify(payload) });
    trySend(clientSeq);
  },
});
