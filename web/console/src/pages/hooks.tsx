// How the back end is told and asked, and what could not be delivered to it.

import { useState } from "preact/hooks";
import { LIVE_MS, post, useGet } from "../api";
import { millis, number, time } from "../format";
import { t } from "../i18n";
import type { Channel } from "../model";
import { Action, Badge, Banner, Card, ChannelLink, Heading, Loaded, Paged, PersonLink, Table, type Tone } from "../ui";

interface State {
  feeds: {
    receiver: string;
    event: string;
    waiting: number;
    more: boolean;
    accepted: number;
    failed_calls: number;
    dead: number;
    lost: number;
    error: string;
  }[];
  interceptors: {
    receiver: string;
    breaker_open: boolean;
    allowed: number;
    denied: number;
    unanswered: number;
    error: string;
  }[];
  warnings?: string[];
}
interface Call {
  node_id: number;
  at_ms: number;
  receiver: string;
  event: string;
  items: number;
  took_us: number;
  outcome: string;
  error: string;
}
interface Letter {
  id: string;
  receiver: string;
  event: string;
  subject: (Channel & { first_seq?: number }) | { uid: string };
  count: number;
  at: string;
  error: string;
  cause: string;
}

const OUTCOMES: Record<string, [Tone, string]> = {
  accepted: ["good", t("accepted")],
  allowed: ["good", t("allowed")],
  denied: ["warn", t("denied")],
  failed: ["bad", t("failed")],
  timeout: ["bad", t("no answer in time")],
};

async function sendTest(): Promise<string> {
  const calls = await post<Call[]>("/hooks/test");
  const said = calls
    .map((c) => `${c.receiver}: ${c.error || OUTCOMES[c.outcome][1]}, ${millis(c.took_us / 1000)}`)
    .join("; ");
  if (calls.length && calls.every(({ outcome }) => outcome === "accepted")) return said;
  throw new Error(said || t("No webhook is set. The setting is webhook.httpAddr."));
}

async function retryAll() {
  let after = "";
  do after = (await post<{ next: string }>("/hooks/retry", { all: true, after })).next;
  while (after);
}

function Receivers({ feeds, interceptors, warnings }: State) {
  const failure = ({ error }: { error: string }) => error && <Badge tone="bad">{error}</Badge>;
  return (
    <>
      {warnings?.map((warning) => (
        <Banner tone="warn">{warning}</Banner>
      ))}
      <Card title={t("Told afterwards")}>
        <Table
          rows={feeds}
          empty={t("No webhook is set. The setting is webhook.httpAddr.")}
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
            [t("Waiting"), (f) => number(f.waiting) + (f.more ? "+" : ""), "right"],
            [t("Accepted"), (f) => number(f.accepted), "right"],
            [t("Failed calls"), (f) => number(f.failed_calls), "right"],
            [t("Given up"), (f) => number(f.dead + f.lost), "right"],
          ]}
        />
      </Card>
      {interceptors.length > 0 && (
        <Card title={t("Asked before")}>
          <Table
            rows={interceptors}
            columns={[
              [
                t("Receiver"),
                (c) => (
                  <>
                    {c.receiver} {c.breaker_open && <Badge tone="bad">{t("breaker open")}</Badge>} {failure(c)}
                  </>
                ),
              ],
              [t("Allowed"), (c) => number(c.allowed), "right"],
              [t("Denied"), (c) => number(c.denied), "right"],
              [t("Unanswered"), (c) => number(c.unanswered), "right"],
            ]}
          />
        </Card>
      )}
    </>
  );
}

/** Ids have more digits than a number holds, and rounded ones would mislead. `message_idstr` stands beside each. */
const withoutRounded = (name: string, value: unknown) => (name === "message_id" ? undefined : value);

function Body({ id }: { id: string }) {
  return (
    <Loaded from={useGet<{ bodies: unknown[] }>("/hooks/dead_letter", { id })}>
      {({ bodies }) => <pre tabIndex={0}>{JSON.stringify(bodies, withoutRounded, 2)}</pre>}
    </Loaded>
  );
}

function Letters({ letters, reload }: { letters: Letter[]; reload(): void }) {
  const [shown, show] = useState("");
  const actions = ({ id }: Letter) => (
    <div class="tools">
      <button class="outline" aria-expanded={shown === id} onClick={() => show(shown === id ? "" : id)}>
        {t("Show")}
      </button>
      <Action resource="hooks" run={() => post("/hooks/retry", { id }).then(reload)}>
        {t("Again")}
      </Action>
      <Action
        resource="hooks"
        confirm={t("The back end will never be told of this. Drop it?")}
        run={() => post("/hooks/drop", { id }).then(reload)}
      >
        {t("Drop")}
      </Action>
    </div>
  );
  return (
    <>
      <Table
        rows={letters}
        rowKey={({ id }) => id}
        columns={[
          [t("Time"), (l) => time(Date.parse(l.at))],
          [t("Event"), (l) => `${l.event} → ${l.receiver}`],
          [
            t("About"),
            ({ subject }) =>
              "uid" in subject ? (
                <PersonLink uid={subject.uid} />
              ) : (
                <>
                  <ChannelLink channel={subject} /> {subject.first_seq && `#${subject.first_seq}`}
                </>
              ),
          ],
          [t("Reason"), (l) => l.error || l.cause],
          [t("Actions"), actions],
        ]}
      />
      {letters.some(({ id }) => id === shown) && <Body id={shown} />}
      {letters.length > 1 && (
        <div class="pager">
          <Action resource="hooks" run={() => retryAll().then(reload)}>
            {t("All again")}
          </Action>
        </div>
      )}
    </>
  );
}

export function Hooks() {
  const calls = useGet<Call[]>("/hooks/calls", {}, LIVE_MS);
  return (
    <>
      <Heading title={t("Hooks")}>
        <Action resource="hooks" run={() => sendTest().finally(calls.reload)}>
          {t("Send a test event")}
        </Action>
      </Heading>
      <Loaded from={useGet<State>("/hooks", {}, LIVE_MS)}>{(state) => <Receivers {...state} />}</Loaded>
      <Card title={t("Dead letters")}>
        <Paged<Letter> path="/hooks/dead_letters" everyMs={LIVE_MS}>
          {(letters, reload) => <Letters letters={letters} reload={reload} />}
        </Paged>
      </Card>
      <Card title={t("Last calls")}>
        <Loaded from={calls}>
          {(rows) => (
            <Table
              rows={rows}
              columns={[
                [t("Time"), (c) => time(c.at_ms, 3)],
                [t("Receiver"), (c) => c.receiver],
                [t("Event"), (c) => c.event],
                [
                  t("Outcome"),
                  (c) => (
                    <>
                      <Badge tone={OUTCOMES[c.outcome][0]}>{OUTCOMES[c.outcome][1]}</Badge> {c.error}
                    </>
                  ),
                ],
                [t("Items"), (c) => number(c.items), "right"],
                [t("Took"), (c) => millis(c.took_us / 1000), "right"],
                [t("Node"), (c) => c.node_id, "right"],
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
