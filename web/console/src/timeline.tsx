// The timeline: the steps that the server recorded for a message or a user (GET /timeline).

import type { TimelineResponse, TimelineRow } from "../../api-types";
import { deviceName, levelName, reasonText, time } from "./format";
import { t } from "./i18n";
import { Badge, type Column, MessageLink, Note, Table, type Tone, UserLink } from "./ui";

export const deviceLabel = (s: TimelineRow) =>
  s.device_flag == null ? "" : `${deviceName(s.device_flag)} ${s.device_id ?? ""}`.trim();

const CAUSES: Record<string, string> = {
  expired: t("the message had expired"),
  closing: t("the connection was closing"),
  lagging: t("the device reads too slowly"),
  wrong_token: t("invalid token"),
  no_token: t("no token is registered"),
  banned: t("banned"),
};
export const causeText = ({ reason }: TimelineRow) => (reason ? (CAUSES[reason] ?? reason) : "");

function describeStep(s: TimelineRow): [Tone, label: string, detail?: string | null] {
  switch (s.step) {
    case "sent":
      return ["plain", t("sent"), s.device_flag == null ? t("via HTTP API") : ""];
    case "stored":
      return ["plain", t("stored"), `#${s.message_seq}`];
    case "accepted":
      return ["plain", t("confirmed to sender"), s.stored_as && t("duplicate of {0}", s.stored_as)];
    case "refused":
      return ["bad", t("rejected"), reasonText(s.code!, s.reason!)];
    case "pushed":
      return s.is_retry ? ["warn", t("push retried")] : ["plain", t("pushed")];
    case "acknowledged":
      return ["good", t("acknowledged")];
    case "withheld":
      return ["warn", t("not pushed"), causeText(s)];
    case "offline":
      return ["warn", t("offline"), s.uid ? "" : t("{0} members", s.count!)];
    case "connected":
      return ["good", t("connected"), levelName(s.device_level!)];
    case "disconnected":
      return ["plain", t("disconnected"), causeText(s)];
    case "login_refused":
      return ["bad", t("login rejected"), causeText(s)];
    case "hook": {
      const detail = [`${s.event} → ${s.receiver}`, s.error].filter(Boolean).join(": ");
      if (s.outcome === "accepted") return ["good", t("hook delivered"), detail];
      return ["bad", s.outcome === "failed" ? t("hook failed") : t("hook abandoned"), detail];
    }
    default:
      return ["plain", s.step];
  }
}

/** Shows a user's timeline with a message column if `uid` is set, otherwise a message's timeline with a user column. */
export function TimelineTable({ timeline, uid }: { timeline: TimelineResponse; uid?: string }) {
  const subjectColumn: Column<TimelineRow> = uid
    ? [t("Message"), (s) => s.message_idstr && <MessageLink id={s.message_idstr} uid={uid} />]
    : [t("User"), (s) => s.uid && <UserLink uid={s.uid} />];
  return (
    <>
      <Table
        rows={uid ? timeline.steps.toReversed() : timeline.steps}
        empty={t("No steps recorded.")}
        columns={[
          [t("Time"), (s) => time(s.at_ms, 3)],
          [t("Step"), (s) => <Badge tone={describeStep(s)[0]}>{describeStep(s)[1]}</Badge>],
          subjectColumn,
          [t("Device"), deviceLabel],
          [t("Details"), (s) => describeStep(s)[2]],
          [t("Node"), (s) => s.node_id, "right"],
        ]}
      />
      <Note>
        {timeline.more && t("Only the most recent steps are shown.")}{" "}
        {timeline.complete_since_ms == null
          ? t("The timeline may be incomplete: a node is not responding or has its timeline disabled.")
          : t("The timeline is complete since {0}.", time(timeline.complete_since_ms))}
      </Note>
    </>
  );
}
