// Converts the errors of the client API and of the SDK to messages for the user.

import { ReasonCode } from "wukongimjssdk";
import { errorCode } from "../../client/src";
import { type Phrase, t } from "./i18n";

const MESSAGES: Record<string, Phrase> = {
  [ReasonCode.authFail]: "Your token is no longer valid. Log in with a new one.",
  token_expired: "Your token has expired. Log in with a new one.",
  token_revoked: "Your token is no longer valid. Log in with a new one.",
  token_invalid: "Your token is invalid: {0}",
  user_banned: "You are banned.",
  send_not_allowed: "You may not write to this conversation.",
  edit_window_expired: "This message is too old to be changed.",
  version_conflict: "This message was changed on another device. Save again to replace that version.",
  message_not_found: "This message was recalled or deleted.",
  message_not_updatable: "This message was recalled or deleted.",
  role_required: "Your role in this group does not allow that.",
  user_not_reachable: "One of these users cannot be added.",
  group_full: "This group is full.",
  too_many_groups: "You have created too many groups today.",
  file_too_large: "This file is too large: {0}",
  file_quota_exceeded: "You have reached today's upload limit.",
  bucket_unavailable: "The file storage is unavailable. Try again later.",
  rate_limited: "The server is busy. Try again.",
  no_response: "no response",
  unavailable: "The server is busy. Try again.",
};

/** Returns the name of a reason code as the documentation spells it, such as "InBlacklist". */
export function describeReason(code: string | number): string {
  if (typeof code === "string") return t("no response");
  const name = ReasonCode[code] ?? { 24: "Disband", 25: "SendBan" }[code] ?? String(code);
  return name.replace(/^(?:reason)?(.)/, (_, first) => first.toUpperCase());
}

export function describeError(error: unknown, apiUrl: string): string {
  // The identity provider has not renewed the token.
  if (error instanceof Error && error.cause instanceof Error) return error.cause.message;
  if (errorCode(error) === "unreachable") {
    return t("The client API at {0} is unreachable. Other hosts need --client-api and user tokens.", apiUrl);
  }
  const [phrase, { message }] = [MESSAGES[errorCode(error)], error as Error];
  return phrase ? t(phrase, message) : message;
}
