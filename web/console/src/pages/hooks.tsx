// The Hooks page: event delivery, interceptors, push services, dead letters and recent calls.

import { useState } from "preact/hooks";
import type {
  DeadLetterCount,
  DeadLetterDetails,
  DeadLetterSummary,
  HookCall,
  HookStatus,
  NotificationStatus,
} from "../../../api-types";
import { REFRESH_MS, post, useGet } from "../api";
import { millis, number, time } from "../format";
import { t } from "../i18n";
import { Action, Badge, Banner, Card, ChannelLink, Heading, Loaded, Paged, Table, type Tone, UserLink } from "../ui";

const OUTCOMES: Record<string, [Tone, string]> = {
  accepted: ["good", t("accepted")],
  allowed: ["good", t("allowed")],
  denied: ["warn", t("denied")],
  failed: ["bad", t("failed")],
  timeout: ["bad", t("timed out")],
};

async function sendTest(): Promise<string> {
  const calls = await post<HookCall[]>("/hooks/test");
  const summary = calls
    .map((c) => `${c.receiver}: ${c.error || OUTCOMES[c.outcome][1]}, ${millis(c.took_us / 1000)}`)
    .join("; ");
  if (calls.length && calls.every(({ outcome }) => outcome === "accepted")) return summary;
  throw new Error(summary || t("No webhook is configured. Set webhook.httpAddr to add one."));
}

async function retryAll() {
  let after = "";
  do after = (await post<DeadLetterCount>("/hooks/retry", { all: true, after })).next;
  while (after);
}

function Receivers({ feeds, interceptors, warnings }: HookStatus) {
  const failure = ({ error }: { error: string }) => error && <Badge tone="bad">{error}</Badge>;
  return (
    <>
      {warnings?.map((warning) => (
        <Banner tone="warn">{warning}</Banner>
      ))}
      <Card title={t("Event delivery")}>
        <Table
          rows={feeds}
          empty={t("No webhook is configured. Set webhook.httpAddr to add one.")}
          columns={[
            [t("Receiver"), (f) => f.receiver],
            [
              t("Event"),
              (f) => (
                <>
                  {f.event} {failure(f)}
                </>
              ),
            ],
            [t("Pending"), (f) => number(f.waiting) + (f.more ? "+" : ""), "right"],
            [t("Accepted"), (f) => number(f.accepted), "right"],
            [t("Failed calls"), (f) => number(f.failed_calls), "right"],
            [t("Abandoned"), (f) => number(f.dead + f.lost), "right"],
          ]}
        />
      </Card>
      {interceptors.length > 0 && (
        <Card title={t("Interceptors")}>
          <Table
            rows={interceptors}
            columns={[
              [
                t("Receiver"),
                (c) => (
                  <>
                    {c.receiver} {c.breaker_open && <Badge tone="bad">{t("circuit breaker open")}</Badge>} {failure(c)}
                  </>
                ),
              ],
              [t("Allowed"), (c) => number(c.allowed), "right"],
              [t("Denied"), (c) => number(c.denied), "right"],
              [t("No response"), (c) => number(c.unanswered), "right"],
            ]}
          />
        </Card>
      )}
    </>
  );
}

function PushServices() {
  const status = useGet<NotificationStatus>("/notifications/status", {}, REFRESH_MS);
  if (!status.error && !status.data?.enabled) return null;
  return (
    <Card title={t("Push notifications")}>
      <Loaded from={status}>
        {({ services }) => (
          <Table
            rows={services}
            columns={[
              [
                t("Push service"),
                (s) => (
                  <>
                    {s.host} {s.failing && <Badge tone="bad">{t("failing")}</Badge>}
                  </>
                ),
              ],
              [t("Last error"), (s) => (s.last_error_at ? `${time(s.last_error_at * 1000)} ${s.last_error}` : "–")],
              [t("Accepted"), (s) => number(s.sent), "right"],
              [t("Failed calls"), (s) => number(s.failed), "right"],
              [t("Expired devices"), (s) => number(s.expired), "right"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

/**
 * A `JSON.stringify` replacer that omits `message_id`, which loses precision as a JavaScript number. `message_idstr`
 * has the exact value.
 */
const omitMessageId = (name: string, value: unknown) => (name === "message_id" ? undefined : value);

function DeadLetterBody({ id }: { id: string }) {
  return (
    <Loaded from={useGet<DeadLetterDetails>("/hooks/dead_letter", { id })}>
      {({ bodies }) => <pre tabIndex={0}>{JSON.stringify(bodies, omitMessageId, 2)}</pre>}
    </Loaded>
  );
}

function DeadLetters({ deadLetters, reload }: { deadLetters: DeadLetterSummary[]; reload(): void }) {
  const [expandedId, setExpandedId] = useState("");
  const actions = ({ id }: DeadLetterSummary) => (
    <div class="tools">
      <button
        class="outline"
        aria-expanded={expandedId === id}
        onClick={() => setExpandedId(expandedId === id ? "" : id)}
      >
        {t("View")}
      </button>
      <Action resource="hooks" run={() => post("/hooks/retry", { id }).then(reload)}>
        {t("Retry")}
      </Action>
      <Action
        resource="hooks"
        confirm={t("Drop this dead letter? Its events will never be delivered.")}
        run={() => post("/hooks/drop", { id }).then(reload)}
      >
        {t("Drop")}
      </Action>
    </div>
  );
  return (
    <>
      <Table
        rows={deadLetters}
        rowKey={({ id }) => id}
        columns={[
          [t("Time"), (l) => time(Date.parse(l.at))],
          [t("Event"), (l) => `${l.event} → ${l.receiver}`],
          [
            t("Subject"),
            ({ subject }) =>
              "uid" in subject ? (
                <UserLink uid={subject.uid} />
              ) : "report_id" in subject ? (
                subject.report_id
              ) : (
                <>
                  <ChannelLink channel={subject} /> {"first_seq" in subject && `#${subject.first_seq}`}
                </>
              ),
          ],
          [t("Reason"), (l) => l.error || l.cause],
          [t("Actions"), actions],
        ]}
      />
      {deadLetters.some(({ id }) => id === expandedId) && <DeadLetterBody id={expandedId} />}
      {deadLetters.length > 1 && (
        <div class="pager">
          <Action resource="hooks" run={() => retryAll().then(reload)}>
            {t("Retry all")}
          </Action>
        </div>
      )}
    </>
  );
}

export function Hooks() {
  const calls = useGet<HookCall[]>("/hooks/calls", {}, REFRESH_MS);
  return (
    <>
      <Heading title={t("Hooks")}>
        <Action resource="hooks" run={() => sendTest().finally(calls.reload)}>
          {t("Send test event")}
        </Action>
      </Heading>
      <Loaded from={useGet<HookStatus>("/hooks", {}, REFRESH_MS)}>{(state) => <Receivers {...state} />}</Loaded>
      <PushServices />
      <Card title={t("Dead letters")}>
        <Paged<DeadLetterSummary> path="/hooks/dead_letters" refreshMs={REFRESH_MS}>
          {(deadLetters, reload) => <DeadLetters deadLetters={deadLetters} reload={reload} />}
        </Paged>
      </Card>
      <Card title={t("Recent calls")}>
        <Loaded from={calls}>
          {(rows) => (
            <Table
              rows={rows}
              columns={[
                [t("Time"), (c) => time(c.at_ms, 3)],
                [t("Receiver"), (c) => c.receiver],
                [t("Event"), (c) => c.event],
                [
                  t("Result"),
                  (c) => (
                    <>
                      <Badge tone={OUTCOMES[c.outcome][0]}>{OUTCOMES[c.outcome][1]}</Badge> {c.error}
                    </>
                  ),
                ],
                [t("Items"), (c) => number(c.items), "right"],
                [t("Duration"), (c) => millis(c.took_us / 1000), "right"],
                [t("Node"), (c) => c.node_id, "right"],
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
