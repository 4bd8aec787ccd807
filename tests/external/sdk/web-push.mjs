// Subscribes at a push service, and checks the notification that it receives. Run by web_push.rs.
import assert from 'node:assert/strict';
import { createECDH, randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import ece from 'http_ece';

const [name, origin, http] = process.argv.slice(2);
const api = `http://${http}`;
setTimeout(() => assert.fail('timed out'), 60_000).unref();

async function post(url, body = {}) {
  const headers = { 'content-type': 'application/json' };
  const response = await fetch(url, { method: 'POST', headers, body: JSON.stringify(body) });
  if (!response.ok) assert.fail(`${url}: ${await response.text()}`);
  return response.json().catch(() => null);
}

// Sends a long message to bob, and waits until the push service's result has been counted as `result`.
async function send(result) {
  const payload = Buffer.from(JSON.stringify({ type: 1, content: '😀'.repeat(5000) })).toString('base64');
  const sent = await post(`${api}/message/send`, { from_uid: 'ann', channel_id: 'bob', channel_type: 1, payload });
  for (;;) {
    const [service] = (await (await fetch(`${api}/notifications/status`)).json()).services;
    assert.equal(service.last_error, '');
    if (service[result] > 0) return sent.data.message_idstr;
    await sleep(20);
  }
}

async function check({ endpoint, keys }, receive) {
  await post(`${api}/notifications/register`, { uid: 'bob', device_id: 'browser', platform: 'web', endpoint, keys });
  const message_idstr = await send('sent');
  assert.deepEqual(JSON.parse(await receive()), {
    uid: 'bob', channel_id: 'ann', channel_type: 1, message_seq: 1, message_idstr, mentioned: false, badge: 1,
    from_uid: 'ann', title: 'ann', body: '😀'.repeat(200),
  });
}

if (name === 'ntfy') {
  const [privateKey, authSecret] = [createECDH('prime256v1'), randomBytes(16)];
  const keys = { p256dh: privateKey.generateKeys('base64url'), auth: authSecret.toString('base64url') };
  await check({ endpoint: `${origin}/upBob?up=1`, keys }, async () => {
    const { message } = await (await fetch(`${origin}/upBob/json?poll=1`)).json();
    return ece.decrypt(Buffer.from(message, 'base64'), { version: 'aes128gcm', privateKey, authSecret });
  });
} else {
  const { web_push_key } = await post(`${api}/notifications/config`);
  const { data } = await post(`${origin}/subscribe`, { userVisibleOnly: 'true', applicationServerKey: web_push_key });
  await check(data, async () => (await post(`${origin}/get-notifications`, data)).data.messages[0]);
  await post(`${origin}/expire-subscription/${data.clientHash}`);
  await send('expired');
}
