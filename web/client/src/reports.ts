// Reports messages and users to the server's moderators. A repeated report changes nothing.

import { type ClientApi, channelFields } from "./api.js";
import type { Channel } from "./conversation.js";

export class Reports {
  constructor(private readonly api: ClientApi) {}

  /** Reports the stored message with this `id`. The moderators get a copy of its current content. */
  async message(channel: Channel, id: string, reason = "") {
    await this.api.call("/message/report", { ...channelFields(channel), message_idstr: id, reason });
  }

  async user(uid: string, reason = "") {
    await this.api.call("/user/report", { reported_uid: uid, reason });
  }
}
