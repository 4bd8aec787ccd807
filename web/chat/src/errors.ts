// Converts the errors of the client API and of the SDK to messages for the user.

import { ReasonCode } from "easyjssdk";
import { type Phrase, t } from "./i18n";

const MESSAGES: Record<string, Phrase> = {
  [ReasonCode.AuthFail]: "Your token is no longer valid. Log in with a new one.",
  token_expired: "Your token has expired. Log in with a new one.",
  token_revoked: "Your token is no longer valid. Log in with a new one.",
  token_invalid: "Your token is invalid: {0}",
  user_banned: "You are banned.",
  send_not_allowed: "You may not write to this conversation.",
  edit_window_expired: "This message is too old to be changed.",
  version_conflict: "This message was changed on another device. Save again to replace that version.",
  message_not_found: "This message was recalled or deleted.",
  message_not_updatable: "This message was recalled or deleted.",
  rate_limited: "The server is busy. Try again.",
  unavailable: "The server is busy. Try again.",
};

/** Returns the name of a client API error, or the reason code of an SDK error. */
export const errorCode = (error: unknown): string | number => Object(error).code ?? "";

export function describeError(error: unknown): string {
  const [phrase, { message }] = [MESSAGES[errorCode(error)], error as Error];
  return phrase ? t(phrase, message) : message;
}
