/** Messages that are asked for at once. */
export const HISTORY_PAGE_SIZE = 30;
/** Conversations in the list after a login: those with the newest messages. */
export const CONVERSATIONS_MAX = 50;
/** Members of a group that are named, and whose read marks are asked for. */
export const MEMBERS_MAX = 20;
/** Characters of a text. */
export const TEXT_MAX = 4000;
/** Pixels of an image's longer side. */
export const IMAGE_SIDE_MAX = 1280;
/** Characters of an image as a data URL. The server takes payloads of up to 700 KiB. */
export const IMAGE_URL_MAX = 300_000;
/** Whoever types says so this often, and is believed for somewhat longer. */
export const TYPING_INTERVAL_MS = 3000;
export const TYPING_TIMEOUT_MS = 5000;
/** The pause between two words of a stream. */
export const STREAM_DELAY_MS = 90;
/** How long the HTTP API is waited for. */
export const API_TIMEOUT_MS = 30_000;
