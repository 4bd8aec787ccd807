// A Web Push service for one browser. Chromium subscribes only at Google, so the test replaces that one call. It then
// decrypts each push with the package http_ece, and passes it to the page's real service worker.

import { createECDH, randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import ece from "http_ece";

/** Listens on `port`, and makes `page` subscribe there. Change `status` in the result to reject pushes. */
export async function startPushService(port, page) {
  const [privateKey, authSecret] = [createECDH("prime256v1"), randomBytes(16).toString("base64url")];
  const keys = { p256dh: privateKey.generateKeys("base64url"), auth: authSecret };
  const replaceSubscribe = (json) => {
    if (globalThis.PushManager) PushManager.prototype.subscribe = async () => ({ toJSON: () => json });
  };
  const [context, { origin }] = [page.context(), new URL(page.url())];
  const subscription = { endpoint: `http://127.0.0.1:${port}/push`, keys };
  await context.grantPermissions(["notifications"]);
  await context.addInitScript(replaceSubscribe, subscription);
  await page.evaluate(replaceSubscribe, subscription);

  // This tab has the origin of the app, but does not run it.
  const observer = await context.newPage();
  await observer.goto(`${origin}/settings.json`);
  const devtools = await context.newCDPSession(observer);
  let registrationId;
  devtools.on(
    "ServiceWorker.workerRegistrationUpdated",
    ({ registrations }) => (registrationId ??= registrations[0]?.registrationId),
  );
  await devtools.send("ServiceWorker.enable");

  const service = {
    status: 201,
    /** The decrypted bodies of the accepted pushes. */
    received: [],
    /** Returns the texts of the notifications that the browser shows. */
    shown: () =>
      observer.evaluate(async () => {
        const notifications = await (await navigator.serviceWorker.ready).getNotifications();
        return notifications.map(({ title, body }) => `${title} | ${body}`);
      }),
  };
  const server = createServer(async (request, response) => {
    const data = String(ece.decrypt(await buffer(request), { version: "aes128gcm", privateKey, authSecret }));
    response.writeHead(service.status, { connection: "close" }).end();
    if (service.status !== 201) return;
    service.received.push(JSON.parse(data));
    await devtools.send("ServiceWorker.deliverPushMessage", { origin, registrationId, data });
  });
  await once(server.listen(port, "127.0.0.1").unref(), "listening");
  return service;
}
