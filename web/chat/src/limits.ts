// Limits and timeouts of the chat page.

/** Interval between two pings. The SDK reconnects after three pings without a response. */
export const HEARTBEAT_INTERVAL_MS = 10_000;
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
/** The page asks for a new JWT this long before the current one expires. */
export const RENEWAL_LEAD_MS = 60_000;
/** Interval at which the page checks the expiry of the JWT. */
export const RENEWAL_CHECK_INTERVAL_MS = 5_000;
