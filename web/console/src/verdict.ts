// "Why did this person not get this message?" What was seen to happen counts before what follows from today's lists.

import { reasonText, time } from "./format";
import { t } from "./i18n";
import type { Membership, Message } from "./model";
import { type Trail, cause, device } from "./trail";
import type { Tone } from "./ui";

export interface Evidence {
  uid: string;
  trail: Trail;
  /** Missing for a message that is not stored. */
  message?: Message;
  /** Missing also for a third person in a chat of two. */
  membership?: Membership;
  /** Whether the history shows the message to this person. */
  visible?: boolean;
  /** One of the two in a chat, which has no list of members. */
  party?: boolean;
}

export type Verdict = [Tone, string];

/** What holds for all recipients of a message that is not stored. */
export function notAccepted({ steps }: Trail): Verdict | undefined {
  const refused = steps.find((s) => s.step === "refused");
  const original = steps.find((s) => s.stored_as)?.stored_as;
  if (refused) return ["bad", t("The server refused this message: {0}.", reasonText(refused.code!, refused.reason!))];
  if (original) return ["plain", t("This was a resend. The message is stored as {0}.", original)];
}

function observed({ uid, trail }: Evidence): Verdict | undefined {
  const [acknowledged, pushed, withheld, offline, sent] = ["acknowledged", "pushed", "withheld", "offline", "sent"].map(
    (step) => trail.steps.findLast((s) => s.step === step && s.uid === uid),
  );
  if (acknowledged)
    return ["good", t("{0} got it: {1} acknowledged it at {2}.", uid, device(acknowledged), time(acknowledged.at_ms))];
  if (pushed)
    return [
      "warn",
      t("It was pushed to {0} at {2}, but {1} has not acknowledged it.", uid, device(pushed), time(pushed.at_ms)),
    ];
  if (withheld) return ["warn", t("{0} was connected, but it was not pushed: {1}.", uid, cause(withheld))];
  if (sent) return ["plain", t("{0} is the sender.", uid)];
  if (offline) return ["warn", t("{0} was offline at {1}, so nothing was pushed.", uid, time(offline.at_ms))];
}

function inferred({ uid, trail, message, membership, visible, party }: Evidence): Verdict | undefined {
  if (!message) return;
  if (message.from_uid === uid) return ["plain", t("{0} is the sender.", uid)];
  const { subscriber, position, subscribed_at_ms } = membership ?? {};
  if (!party && !subscriber && !position) return ["bad", t("{0} is not a member of this channel.", uid)];
  if (!visible) return ["bad", t("This message is for some members only, and {0} is not among them.", uid)];
  if (!party && !subscriber && !position?.live) return ["warn", t("{0} is no longer a member of this channel.", uid)];
  // The message itself knows only its second.
  const storedBy = trail.steps.find((s) => s.step === "stored")?.at_ms ?? (message.timestamp + 1) * 1000;
  if ((subscribed_at_ms ?? 0) > storedBy)
    return ["warn", t("{0} was put on the list of members after this message was sent.", uid)];
}

export function verdict(evidence: Evidence): Verdict {
  const {
    uid,
    trail: { complete_since_ms: since, more, steps },
  } = evidence;
  const complete = since !== null && !more && steps.some((s) => s.step === "sent" && s.at_ms >= since);
  return (
    observed(evidence) ??
    inferred(evidence) ??
    (complete
      ? ["warn", t("It was not pushed to any device of {0}.", uid)]
      : ["plain", t("Whether it was pushed to {0} is not known: the trail does not cover this message.", uid)])
  );
}

/** Whether the back end heard that the person was not there. It is the back end that would have woken their phone. */
export function offlineNotice({ uid, trail }: Evidence): string {
  const calls = trail.steps.filter((s) => s.event === "msg.offline" && [uid, ""].includes(s.uid));
  const told = [...new Map(calls.map((s) => [s.receiver, s])).values()].map((s) => {
    const outcome =
      s.outcome === "accepted"
        ? t("{0} accepted it at {1}", s.receiver!, time(s.at_ms))
        : t("{0} failed: {1}", s.receiver!, s.error!);
    return s.uid ? outcome : t("{0} (a long list, whose names are not on record)", outcome);
  });
  return told.join("; ") || t("none on record");
}
