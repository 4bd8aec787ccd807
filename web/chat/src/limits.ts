// Limits and timeouts of the chat page.

/** Number of messages per history request. */
export const HISTORY_PAGE_SIZE = 30;
/** Maximum number of conversations loaded after login, most recent first. */
export const CONVERSATIONS_MAX = 50;
/** Number of read positions or readers per request. This is the maximum of the client API. */
export const READERS_PAGE_SIZE = 200;
/** Maximum time between two checks for a mute that has ended. Timers stop while the device sleeps. */
export const MUTE_TIMER_MAX_MS = 60_000;
/** Maximum length of a text message, in characters. */
export const TEXT_MAX = 4000;
/** Maximum length of an image's longer side, in pixels. */
export const IMAGE_SIDE_MAX = 1280;
/** Maximum length of an image's data URL, in characters. With strict rules, a payload has at most 64 KiB. */
export const IMAGE_URL_MAX = 65_000;
/** Minimum interval between two typing indicators from this client. */
export const TYPING_INTERVAL_MS = 3000;
/** How long a received typing indicator is shown. Must exceed `TYPING_INTERVAL_MS`. */
export const TYPING_TIMEOUT_MS = 5000;
/** Timeout of one attempt of a client API request. */
export const API_TIMEOUT_MS = 30_000;
/** Maximum number of attempts of a client API request. */
export const API_ATTEMPTS_MAX = 4;
/** Delay between two attempts. */
export const API_RETRY_DELAY_MS = 1000;
/** The page asks for a new JWT this long before the current one expires. */
export const RENEWAL_LEAD_MS = 60_000;
/** Interval at which the page checks the expiry of the JWT. */
export const RENEWAL_CHECK_INTERVAL_MS = 5_000;
