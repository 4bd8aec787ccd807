// Subscribes the browser to Web Push. public/worker.js shows the notifications.

import type { ChatClient } from "../../client/src";
import { t } from "./i18n";

/** A browser has one subscription, which all tabs share. It belongs to the user who has enabled it last. */
interface Subscriber {
  uid: string;
  deviceId: string;
  /** The server's key. A subscription works only with the key that it was made for. */
  key: string;
}

const KEY = "notifications";

const subscriber = (): Subscriber | null => JSON.parse(localStorage.getItem(KEY) ?? "null");

export class Push {
  /** The server's key. Null if the server or the browser does not support Web Push. */
  key: string | null = null;

  private registration?: ServiceWorkerRegistration;

  constructor(private readonly client: ChatClient) {}

  get isEnabled() {
    return subscriber()?.uid === this.client.uid && globalThis.Notification?.permission === "granted";
  }

  /** Renews the subscription, if this user has one. */
  async start() {
    if (!navigator.serviceWorker || !("PushManager" in window)) return;
    this.key = await this.client.notifications.webPushKey();
    if (this.key && this.isEnabled) await this.subscribe(this.key);
  }

  async enable() {
    if ((await Notification.requestPermission()) !== "granted") {
      throw new Error(t("The browser blocks notifications. Allow them in its settings for this site."));
    }
    await this.subscribe(this.key!);
  }

  /** Either of the two steps stops the notifications, so this also works while the server is unreachable. */
  async disable() {
    const current = subscriber();
    if (current?.uid !== this.client.uid) return;
    localStorage.removeItem(KEY);
    await Promise.allSettled([this.unsubscribe(), this.client.notifications.unregister(current.deviceId)]);
  }

  /** Closes the notifications of the messages that the user has read. */
  async closeRead() {
    for (const notification of (await this.registration?.getNotifications()) ?? []) {
      const { uid, channel_id: id, channel_type: type, message_seq } = notification.data;
      if (uid !== this.client.uid) continue;
      const { unread, lastSeq } = this.client.conversation({ id, type });
      if (unread === 0 && lastSeq >= message_seq) notification.close();
    }
  }

  private async subscribe(key: string) {
    const [{ uid }, previous] = [this.client, subscriber()];
    await navigator.serviceWorker.register("worker.js");
    const { pushManager } = (this.registration = await navigator.serviceWorker.ready);
    if (previous?.key !== key || previous.uid !== uid) await this.unsubscribe();
    const subscription = await pushManager.subscribe({ userVisibleOnly: true, applicationServerKey: key });
    const { endpoint, keys } = subscription.toJSON();
    const deviceId = previous?.deviceId ?? crypto.randomUUID();
    await this.client.notifications.register(deviceId, { platform: "web", endpoint, keys });
    localStorage.setItem(KEY, JSON.stringify({ uid, deviceId, key }));
  }

  private async unsubscribe() {
    const registration = await navigator.serviceWorker.getRegistration();
    (await registration?.getNotifications())?.forEach((notification) => notification.close());
    await (await registration?.pushManager.getSubscription())?.unsubscribe();
  }
}
