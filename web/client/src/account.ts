// The user's devices, the export of the user's data, and the deletion of the account.

import type { ClientApi, ResponseOf } from "./api.js";

export class Account {
  constructor(private readonly api: ClientApi) {}

  /** Returns the devices that are connected or registered for push notifications. */
  async devices() {
    return (await this.api.call("/account/devices", {})).data.devices;
  }

  /** Revokes the tokens of a device, or only its JWT that was issued at `tokenIssuedAtMs`. */
  async endDevice(deviceId: string, tokenIssuedAtMs?: number) {
    await this.api.call("/account/devices/end", { device_id: deviceId, token_issued_at_ms: tokenIssuedAtMs });
  }

  /** Revokes all tokens of the user, including that of this client. */
  async endAllDevices() {
    await this.api.call("/account/devices/end", { all: true });
  }

  /** Yields all pages of the user's data. `cursor` is the `next_cursor` at which an earlier export was interrupted. */
  async *export(cursor = ""): AsyncGenerator<ResponseOf<"/account/export">> {
    do {
      const page: ResponseOf<"/account/export"> = (await this.api.call("/account/export", { cursor })).data;
      yield page;
      cursor = page.next_cursor;
    } while (cursor);
  }

  /** Deletes the account permanently. `confirmUid` must be the user's uid, so let the user type it. */
  async delete(confirmUid: string) {
    await this.api.call("/account/delete", { confirm_uid: confirmUid });
  }
}
