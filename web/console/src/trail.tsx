// The steps that the server has noted of a message or a person (GET /timeline).

import { deviceName, levelName, reasonText, time } from "./format";
import { t } from "./i18n";
import { Badge, type Column, MessageLink, Note, PersonLink, Table, type Tone } from "./ui";

/** Which of the optional members it has depends on `step`. */
export interface TrailStep {
  step: string;
  at_ms: number;
  node_id: number;
  message_idstr: string;
  client_msg_no: string;
  uid: string;
  device_id?: string;
  device_flag?: number;
  device_level?: number;
  message_seq?: number;
  stored_as?: string;
  is_retry?: boolean;
  count?: number;
  code?: number;
  reason?: string;
  receiver?: string;
  event?: string;
  outcome?: string;
  error?: string;
}
export interface Trail {
  steps: TrailStep[];
  more: boolean;
  complete_since_ms: number | null;
}

export const device = (s: TrailStep) =>
  s.device_flag === undefined ? "" : `${deviceName(s.device_flag)} ${s.device_id ?? ""}`.trim();

const CAUSES: Record<string, string> = {
  expired: t("it had expired"),
  closing: t("the connection was closing"),
  lagging: t("the device reads too slowly"),
  wrong_token: t("wrong token"),
  no_token: t("no token is registered"),
  banned: t("banned"),
};
export const cause = ({ reason = "" }: TrailStep) => CAUSES[reason] ?? reason;

function words(s: TrailStep): [Tone, what: string, detail?: string] {
  switch (s.step) {
    case "sent":
      return ["plain", t("sent"), s.device_flag === undefined ? t("through the API") : ""];
    case "stored":
      return ["plain", t("stored"), `#${s.message_seq}`];
    case "accepted":
      return ["plain", t("confirmed to the sender"), s.stored_as && t("a resend of {0}", s.stored_as)];
    case "refused":
      return ["bad", t("refused"), reasonText(s.code!, s.reason!)];
    case "pushed":
      return s.is_retry ? ["warn", t("pushed again")] : ["plain", t("pushed")];
    case "acknowledged":
      return ["good", t("acknowledged")];
    case "withheld":
      return ["warn", t("withheld"), cause(s)];
    case "offline":
      return ["warn", t("offline"), s.uid ? "" : t("{0} members", s.count!)];
    case "connected":
      return ["good", t("connected"), levelName(s.device_level!)];
    case "disconnected":
      return ["plain", t("disconnected"), cause(s)];
    case "login_refused":
      return ["bad", t("login refused"), cause(s)];
    case "hook": {
      const detail = [`${s.event} → ${s.receiver}`, s.error].filter(Boolean).join(": ");
      if (s.outcome === "accepted") return ["good", t("back end told"), detail];
      return ["bad", s.outcome === "failed" ? t("call failed") : t("call given up"), detail];
    }
    default:
      return ["plain", s.step];
  }
}

/** With `uid` it is that person's, and names the messages. Without, it is a message's, and names the people. */
export function TrailTable({ trail, uid }: { trail: Trail; uid?: string }) {
  const about: Column<TrailStep> = uid
    ? [t("Message"), (s) => s.message_idstr && <MessageLink id={s.message_idstr} uid={uid} />]
    : [t("Who"), (s) => s.uid && <PersonLink uid={s.uid} />];
  return (
    <>
      <Table
        rows={uid ? trail.steps.toReversed() : trail.steps}
        empty={t("Nothing is on record.")}
        columns={[
          [t("Time"), (s) => time(s.at_ms, 3)],
          [t("Step"), (s) => <Badge tone={words(s)[0]}>{words(s)[1]}</Badge>],
          about,
          [t("Device"), device],
          [t("Details"), (s) => words(s)[2]],
          [t("Node"), (s) => s.node_id, "right"],
        ]}
      />
      <Note>
        {trail.more && t("Only the newest steps are shown.")}{" "}
        {trail.complete_since_ms === null
          ? t("Steps may be missing: a node does not answer, or keeps no trail.")
          : t("The server remembers every step since {0}.", time(trail.complete_since_ms))}
      </Note>
    </>
  );
}
