// Explains whether a user received a message, and why not. Steps recorded in the timeline take precedence over
// conclusions from the current membership.

import type { Membership, Message, TimelineResponse } from "../../api-types";
import { reasonText, time } from "./format";
import { t } from "./i18n";
import { causeText, deviceLabel } from "./timeline";
import type { Tone } from "./ui";

/** The data needed to diagnose the delivery of one message to the user `uid`. */
export interface DeliveryInfo {
  uid: string;
  timeline: TimelineResponse;
  /** Undefined if the message is not stored. */
  message?: Message;
  /** Undefined if the message is not stored, or if the user is not a participant of the person or agent channel. */
  membership?: Membership;
  /** Whether the message appears in this user's history. */
  visible?: boolean;
  /** Whether the user is a participant of a person or agent channel. Such channels have no member list. */
  isParticipant?: boolean;
}

export type Diagnosis = [Tone, string];

/** Explains why a message is not stored: it was rejected or is a duplicate. The result applies to all recipients. */
export function diagnoseUnstored({ steps }: TimelineResponse): Diagnosis | undefined {
  const refused = steps.find((s) => s.step === "refused");
  const original = steps.find((s) => s.stored_as)?.stored_as;
  if (refused) return ["bad", t("The server rejected this message: {0}.", reasonText(refused.code!, refused.reason!))];
  if (original) return ["plain", t("This message is a duplicate. The original is stored as {0}.", original)];
}

function diagnoseFromTimeline({ uid, timeline }: DeliveryInfo): Diagnosis | undefined {
  const [acknowledged, pushed, withheld, offline, sent] = ["acknowledged", "pushed", "withheld", "offline", "sent"].map(
    (step) => timeline.steps.findLast((s) => s.step === step && s.uid === uid),
  );
  if (acknowledged)
    return [
      "good",
      t("Delivered to {0}: {1} acknowledged it at {2}.", uid, deviceLabel(acknowledged), time(acknowledged.at_ms)),
    ];
  if (pushed)
    return [
      "warn",
      t("Pushed to {0} at {2}, but {1} has not acknowledged it.", uid, deviceLabel(pushed), time(pushed.at_ms)),
    ];
  if (withheld) return ["warn", t("{0} was connected, but the message was not pushed: {1}.", uid, causeText(withheld))];
  if (sent) return ["plain", t("{0} is the sender.", uid)];
  if (offline) return ["warn", t("{0} was offline at {1}, so the message was not pushed.", uid, time(offline.at_ms))];
}

function diagnoseFromMembership({
  uid,
  timeline,
  message,
  membership,
  visible,
  isParticipant,
}: DeliveryInfo): Diagnosis | undefined {
  if (!message) return;
  if (message.from_uid === uid) return ["plain", t("{0} is the sender.", uid)];
  const { subscriber, position, subscribed_at_ms } = membership ?? {};
  if (!isParticipant && !subscriber && !position) return ["bad", t("{0} is not a member of this channel.", uid)];
  if (!isParticipant && !subscriber && !position?.live)
    return ["warn", t("{0} is no longer a member of this channel.", uid)];
  if (!visible) return ["bad", t("This message has a restricted audience that does not include {0}.", uid)];
  // The message's timestamp has a resolution of one second, so prefer the time from the timeline.
  const storedBy = timeline.steps.find((s) => s.step === "stored")?.at_ms ?? (message.timestamp + 1) * 1000;
  if ((subscribed_at_ms ?? 0) > storedBy)
    return ["warn", t("{0} was added to the channel after this message was sent.", uid)];
}

export function diagnose(delivery: DeliveryInfo): Diagnosis {
  const {
    uid,
    timeline: { complete_since_ms: since, more, steps },
  } = delivery;
  const complete = since != null && !more && steps.some((s) => s.step === "sent" && s.at_ms >= since);
  return (
    diagnoseFromTimeline(delivery) ??
    diagnoseFromMembership(delivery) ??
    (complete
      ? ["warn", t("The message was not pushed to any device of {0}.", uid)]
      : ["plain", t("Delivery status for {0} is unknown: the timeline does not cover this message.", uid)])
  );
}

/** Describes the `msg.offline` hook calls for the user. A backend typically reacts to them with a mobile push. */
export function offlineNotification({ uid, timeline }: DeliveryInfo): string {
  const calls = timeline.steps.filter((s) => s.event === "msg.offline" && [uid, ""].includes(s.uid));
  const results = [...new Map(calls.map((s) => [s.receiver, s])).values()].map((s) => {
    const outcome =
      s.outcome === "accepted"
        ? t("{0} accepted it at {1}", s.receiver!, time(s.at_ms))
        : t("{0} failed: {1}", s.receiver!, s.error!);
    return s.uid ? outcome : t("{0} (large recipient list; individual UIDs were not recorded)", outcome);
  });
  return results.join("; ") || t("none recorded");
}
