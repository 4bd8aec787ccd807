/** A failure of the client API or of the connection. */
export class ChatError extends Error {
  /**
   * `code` is the client API's code, such as `token_expired`, or the numeric reason code of a rejected frame. Without
   * a response, it is `unreachable` for the client API and `no_response` for the connection.
   */
  constructor(
    readonly code: string | number,
    message: string,
  ) {
    super(message);
  }
}

/** Returns the code of a `ChatError`, or an empty string for any other error. */
export const errorCode = (error: unknown) => (error instanceof ChatError ? error.code : "");

const SYSTEM_ERROR = 15;
const RATE_LIMIT = 22;

/** Returns whether the same request may succeed later. */
export const isTemporary = (error: unknown) =>
  ["unreachable", "no_response", "unavailable", "rate_limited", SYSTEM_ERROR, RATE_LIMIT].includes(errorCode(error));
