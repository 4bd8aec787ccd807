// One user of the easy SDK for JavaScript.
//
// That SDK keeps nothing for later: what becomes of a message when the connection breaks is up to the application. This one
// does what its manual says: it keeps the message and its clientMsgNo until there is an answer, and sends it again.

import { WKIM, WKIMEvent } from "easyjssdk";
import { obey, route, tell } from "./orders.mjs";

let im;
let lastSeq = 0;
const unanswered = new Map();

async function attempt(clientSeq) {
  const { to, type, payload, clientMsgNo } = unanswered.get(clientSeq);
  try {
    const answer = await im.send(to, type, payload, { clientMsgNo });
    unanswered.delete(clientSeq);
    tell({ event: "ack", clientSeq, id: answer.messageId, seq: answer.messageSeq, reason: answer.reasonCode });
  } catch (error) {
    // A refusal has a reason code of the server; everything else is a connection that broke.
    if (!(error.code > 0)) return;
    unanswered.delete(clientSeq);
    tell({ event: "ack", clientSeq, id: "0", seq: 0, reason: error.code });
  }
}

obey({
  async start({ uid, token, api, addr }) {
    im = WKIM.init(addr ?? (await route(api, uid)), { uid, token });
    im.on(WKIMEvent.Connect, ({ reasonCode }) => {
      tell({ event: "status", status: 1, reason: reasonCode });
      for (const clientSeq of unanswered.keys()) attempt(clientSeq);
    });
    // With a reason code the server ends the session for good; with a close code it is only the connection.
    im.on(WKIMEvent.Disconnect, ({ reasonCode }) =>
      tell({ event: "status", status: reasonCode ? 4 : 0, reason: reasonCode ?? 0 }),
    );
    im.on(WKIMEvent.Message, (m) =>
      tell({
        event: "recv",
        from: m.fromUid,
        id: m.messageId,
        seq: m.messageSeq,
        clientMsgNo: m.clientMsgNo,
        text: m.payload.content,
        dup: m.header?.dup,
      }),
    );
    await im.connect().catch((error) => tell({ event: "status", status: 3, reason: error.code }));
  },
  send({ to, type, text }) {
    const clientSeq = ++lastSeq;
    const payload = { type: 1, content: text };
    const clientMsgNo = crypto.randomUUID();
    unanswered.set(clientSeq, { to, type, payload, clientMsgNo });
    tell({ event: "sent", clientSeq, clientMsgNo, payload: JSON.stringify(payload) });
    attempt(clientSeq);
  },
});
