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
/** Timeout of a request to the identity provider. */
export const PROVIDER_TIMEOUT_MS = 10_000;
/** Maximum length of a name, in characters. The server allows 128 bytes. */
export const NAME_MAX = 42;
/** Maximum length of a search text, in characters. */
export const KEYWORD_MAX = 128;
/** Width and height of an uploaded avatar, in pixels. */
export const AVATAR_SIDE = 256;
/** Number of times that an image is requested again after a failure, and the delay before each request. */
export const IMAGE_RETRIES_MAX = 5;
export const IMAGE_RETRY_DELAY_MS = 3000;
/** Maximum number of members whose names are compared with the text after "@", and of the matches that are shown. */
export const MENTION_CANDIDATES_MAX = 500;
export const SUGGESTIONS_MAX = 6;
/** Maximum number of contacts that are offered as new members. */
export const CONTACTS_SHOWN_MAX = 20;
/** Number of members that the list shows at first, and that "Show more" adds. */
export const MEMBERS_SHOWN_STEP = 100;
