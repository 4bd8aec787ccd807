// Limits and timeouts of the package.

/** Number of messages per history request. */
export const HISTORY_PAGE_SIZE = 30;
/** Maximum number of history requests that close a gap. The cached messages before a larger gap are dropped. */
export const GAP_PAGES_MAX = 3;
/** Maximum number of cached messages per conversation, in addition to those that the user has scrolled through. */
export const CACHED_MESSAGES_MAX = 1000;
/** Maximum number of conversations that cache their history. The others keep only their last and unsent messages. */
export const CACHED_HISTORIES_MAX = 100;
/** Maximum number of stream events that are replayed after a read. With more, the next event causes another read. */
export const REPLAYED_EVENTS_MAX = 1000;
/** Maximum number of pending and failed messages per conversation. */
export const UNSENT_MESSAGES_MAX = 200;
/** Number of read positions or readers per request. This is the maximum of the client API. */
export const READERS_PAGE_SIZE = 200;
/** Maximum time between two checks for a deadline. Timers stop while the device sleeps. */
export const TIMER_MAX_MS = 60_000;
/** Timeout of one attempt of a client API request. */
export const API_TIMEOUT_MS = 30_000;
/** Maximum number of attempts of a client API request. */
export const API_ATTEMPTS_MAX = 4;
/** Delay between two attempts. */
export const API_RETRY_DELAY_MS = 1000;
/** Timeout of the acknowledgment of a frame. */
export const ACK_TIMEOUT_MS = 15_000;
/** Delay before a failed login, renewal or sync is repeated. */
export const RETRY_DELAY_MS = 3000;
/** Interval at which an online client asks for changes, because a hint can be lost. */
export const POLL_INTERVAL_MS = 30_000;
/** The events within this time cause one sync of the conversation list. */
export const LIST_DELAY_MS = 500;
/** Timeout of the app's `renewToken`. */
export const RENEWAL_TIMEOUT_MS = 20_000;
/** A JWT is renewed this long before it expires, or after half of a shorter lifetime. */
export const RENEWAL_LEAD_MS = 60_000;
/** Maximum number of users or groups per request. This is the maximum of the client API. */
export const BATCH_SIZE = 100;
/** Number of members per request. This is the maximum of the client API. */
export const MEMBERS_PAGE_SIZE = 200;
/** Maximum number of requests for one list of members or groups. */
export const LIST_PAGES_MAX = 25;
/** Number of messages per request, and maximum number of requests, with which `loadUntil` goes back. */
export const SEEK_PAGE_SIZE = 200;
export const SEEK_PAGES_MAX = 10;
