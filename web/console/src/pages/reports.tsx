// The queue of open reports. Reasons and payloads are untrusted, so they are rendered only as text.

import type { ChannelInfo, MessagePage, Report, ReportedMessage } from "../../../api-types";
import { post, useGet, useLoad } from "../api";
import { bytes, time } from "../format";
import { displayText } from "../history";
import { t } from "../i18n";
import { PERSON, unrestrictedQuery } from "../model";
import { MessageActions, UserActions } from "../moderation";
import {
  Action,
  Badge,
  Card,
  ChannelLink,
  FlagBadges,
  Heading,
  MessageLink,
  Note,
  Paged,
  Properties,
  UserLink,
} from "../ui";

/** The copy of the message. Invalid UTF-8 must not hide the rest, because the copy can end within a character. */
function Evidence({ report: { payload, payload_bytes } }: { report: Report }) {
  const raw = Uint8Array.from(atob(payload), (c) => c.charCodeAt(0));
  const text = new TextDecoder().decode(raw);
  return (
    <>
      <pre tabIndex={0} dir="auto">
        {displayText(text)}
      </pre>
      {raw.length < payload_bytes && (
        <Note>{t("The report keeps the first {0} of {1}.", bytes(raw.length), bytes(payload_bytes))}</Note>
      )}
      <details>
        <summary>{t("Payload")}</summary>
        <pre tabIndex={0}>{text}</pre>
      </details>
    </>
  );
}

/** The link to the message, and its current state with the actions that are still possible. */
function MessageState({ reported }: { reported: ReportedMessage }) {
  const request = { ...unrestrictedQuery(reported), message_idstrs: [reported.message_idstr] };
  const page = useLoad(() => post<MessagePage>("/messages", request), [request]);
  const message = page.data?.messages[0];
  return (
    <div class="tools">
      <MessageLink id={reported.message_idstr} />
      {page.error && <Badge tone="bad">{page.error.message}</Badge>}
      {page.data && !message && <Badge>{t("deleted")}</Badge>}
      {message?.recalled && <Badge>{t("recalled")}</Badge>}
      {message && <MessageActions channel={reported} message={message} reload={page.reload} />}
    </div>
  );
}

/** The link to the user. An account that may not read the user's flags sees only the link. */
function UserState({ uid }: { uid: string }) {
  const info = useGet<ChannelInfo>("/channel/info", { channel_id: uid, channel_type: PERSON });
  return (
    <div class="tools">
      <UserLink uid={uid} />
      {info.data && <FlagBadges flags={info.data} />}
      {info.data && <UserActions uid={uid} info={info.data} reload={info.reload} />}
    </div>
  );
}

function ReportCard({ report, reload }: { report: Report; reload(): void }) {
  const { id, reporter_uid, reported_uid, message } = report;
  const resolve = (
    <Action
      resource="messages"
      confirm={t("Resolve this report? The report and its copy of the message are deleted.")}
      run={() => post("/report/resolve", { id }).then(reload)}
    >
      {t("Resolve")}
    </Action>
  );
  const title = message ? t("Report about a message of {0}", reported_uid) : t("Report about {0}", reported_uid);
  return (
    <Card title={title} tools={resolve}>
      <Properties
        items={[
          [t("Time"), time(report.created_at_ms)],
          [t("Reported by"), <UserLink uid={reporter_uid} />],
          [t("Reason"), <bdi>{report.reason || "–"}</bdi>],
          [t("User"), <UserState uid={reported_uid} />],
        ]}
      />
      {message && (
        <>
          <Properties
            items={[
              [t("Channel"), <ChannelLink channel={message} />],
              [t("Message"), <MessageState reported={message} />],
            ]}
          />
          <Evidence report={report} />
        </>
      )}
    </Card>
  );
}

// The list does not refresh itself, so that no button moves while a moderator is about to click it.
export const Reports = () => (
  <>
    <Heading title={t("Reports")} />
    <Paged<Report> path="/reports" query={{ limit: 10 }}>
      {(reports, reload) =>
        reports.length ? (
          reports.map((report) => <ReportCard key={report.id} report={report} reload={reload} />)
        ) : (
          <Note>{t("No open reports.")}</Note>
        )
      }
    </Paged>
  </>
);
