// Registers devices for push notifications, and reads the user's mentions.

import type { ClientApi } from "./api.js";

/** For the web, pass the fields of `PushSubscription.toJSON()`. `preview: false` omits the sender and the text. */
export type PushTarget = { preview?: boolean } & (
  | { platform: "web"; endpoint?: string; keys?: Record<string, string> }
  | { platform: "ios" | "android" | "huawei"; token: string }
);

export class Notifications {
  constructor(private readonly api: ClientApi) {}

  /** Returns the `applicationServerKey` for `PushManager.subscribe`, or null if Web Push is off. */
  async webPushKey() {
    return (await this.api.call("/notifications/config", {})).data.web_push_key;
  }

  /** Call this at every start of the app, with the same `deviceId`, because a registration expires. */
  async register(deviceId: string, target: PushTarget) {
    await this.api.call("/notifications/register", { ...target, device_id: deviceId });
  }

  /** Call this before the user logs out. */
  async unregister(deviceId: string) {
    await this.api.call("/notifications/unregister", { device_id: deviceId });
  }

  /** Returns the newest unread mention of each conversation. */
  async mentions() {
    return (await this.api.call("/conversations/mentions", {})).data.mentions;
  }
}
