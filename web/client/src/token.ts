// Replaces the user's JWT before it expires.

import { jwtClaims } from "./encoding.js";
import { ChatError } from "./errors.js";
import { RENEWAL_LEAD_MS, RENEWAL_TIMEOUT_MS, RETRY_DELAY_MS, TIMER_MAX_MS } from "./limits.js";

/** Calls the app's `renewToken`. Logins and requests wait for it, so a call that hangs must fail. */
export function requestToken(renewToken: () => Promise<string>) {
  let timer: ReturnType<typeof setTimeout>;
  return new Promise<string>((resolve, reject) => {
    const message = `renewToken did not return within ${RENEWAL_TIMEOUT_MS} ms. Check your login service.`;
    timer = setTimeout(() => reject(new Error(message)), RENEWAL_TIMEOUT_MS);
    Promise.resolve(renewToken()).then(resolve, reject);
  })
    .catch((cause) => {
      // A temporary error makes the client repeat the work that needed the token.
      throw Object.assign(new ChatError("unreachable", `Cannot renew the token: ${cause?.message ?? cause}`), {
        cause,
      });
    })
    .finally(() => clearTimeout(timer));
}

export class Token {
  value = "";

  /** When the token must be renewed, in Unix milliseconds. */
  private dueAt = Infinity;
  private renewal?: Promise<void>;
  private timer?: ReturnType<typeof setTimeout>;

  /** `replace` gets a new token and passes it to `set`. It is undefined if the app cannot get one. */
  constructor(
    value: string,
    private readonly replace?: () => Promise<void>,
  ) {
    this.set(value);
  }

  get isRenewable() {
    return this.replace !== undefined;
  }

  set(value: string) {
    const { exp, iat } = jwtClaims(value) ?? {};
    const lifetime = (Number(exp) - Number(iat)) * 1000 || Infinity;
    let remaining = typeof exp === "number" ? Math.min(lifetime, exp * 1000 - Date.now()) : Infinity;
    // If even a new token looks expired, the device's clock is ahead.
    if (remaining <= 0 && this.value) remaining = Math.min(lifetime, 2 * TIMER_MAX_MS);
    this.dueAt = Date.now() + remaining - Math.min(RENEWAL_LEAD_MS, remaining / 2);
    this.value = value;
  }

  /** Concurrent calls share one renewal. */
  async renew() {
    await (this.renewal ??= this.replace?.().finally(() => (this.renewal = undefined)));
  }

  async renewIfDue() {
    if (Date.now() >= this.dueAt) await this.renew();
  }

  /** Renews the token whenever it is due, until `stop` is called. */
  watch(onError: (error: unknown) => void) {
    this.stop();
    if (!this.isRenewable) return;
    const delay = this.dueAt - Date.now();
    const check = () => {
      this.renewIfDue().catch(onError);
      this.watch(onError);
    };
    this.timer = setTimeout(check, delay > 0 ? Math.min(delay, TIMER_MAX_MS) : RETRY_DELAY_MS);
  }

  stop() {
    clearTimeout(this.timer);
  }
}
