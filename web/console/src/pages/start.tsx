// Is it healthy, and how much is going on. Nothing here asks for a list, so it costs the same with any number of channels.

import { LIVE_MS, useGet } from "../api";
import { Chart } from "../chart";
import { type Format, bytes, millis, number, reasonText } from "../format";
import { type Phrase, chinese, t } from "../i18n";
import { type Routed, go } from "../route";
import { Banner, Card, Choice, Heading, Loaded, NodeChoice, Note, Table } from "../ui";

interface Problem {
  code: string;
  node_id: number;
  count: number;
  message: string;
}
interface Refusal {
  code: number;
  reason: string;
  count: number;
}
interface Figures {
  window_seconds: number;
  health: { state: "ok" | "degraded" | "down"; problems: Problem[] };
  metrics: Record<string, number | null>;
  refusals: Refusal[];
  refusals_since_start: Refusal[];
}
interface History {
  at: number[];
  series: Record<string, (number | null)[]>;
  unreachable: number[];
}

const HISTORY_MS = 10_000;
const RANGES: [number, string][] = [
  [120, t("2 minutes")],
  [900, t("15 minutes")],
  [3_600, t("1 hour")],
  [21_600, t("6 hours")],
  [86_400, t("24 hours")],
];
const TONES = { ok: "good", degraded: "warn", down: "bad" } as const;

/** For readers to whom the server's own sentence, which is English, says little. {0} is the node and {1} the count. */
const PROBLEMS: Record<string, Phrase> = {
  not_serving: "Node {0} does not serve.",
  disk_full: "The disk of node {0} is full.",
  node_unreachable: "Node {0} cannot be reached.",
  slots_leaderless: "{1} slots have no leader.",
  shard_stuck: "A shard of node {0} does not answer.",
  data_corrupt: "Data of node {0} is damaged.",
  writes_stalled: "Writes of node {0} are stalled.",
  sends_failing: "{1} messages failed at node {0}.",
  interceptor_failing: "A checker of node {0} fails.",
  hook_failing: "A hook of node {0} fails, and {1} items wait.",
  disk_low: "Node {0} has only {1} MiB free.",
  slow: "Node {0} is slow: P99 is {1} ms.",
};

/** Each is a tile, whose large figure is the first, and a chart of all of them unless `charted` says fewer. */
const TOPICS: { title: string; format: Format; figures: [string, string][]; charted?: number }[] = [
  {
    title: t("Messages a second"),
    format: number,
    figures: [
      ["stored_per_second", t("stored")],
      ["recvs_per_second", t("pushed")],
      ["refused_per_second", t("refused")],
    ],
  },
  {
    title: "SEND → SENDACK",
    format: millis,
    figures: [
      ["sendack_p50_ms", "P50"],
      ["sendack_p99_ms", "P99"],
    ],
  },
  {
    title: "SEND → RECV",
    format: millis,
    figures: [
      ["recv_p50_ms", "P50"],
      ["recv_p99_ms", "P99"],
    ],
  },
  {
    title: t("Connections"),
    format: number,
    figures: [
      ["connections", t("open")],
      ["users_online", t("people")],
    ],
  },
  { title: t("Hooks"), format: number, figures: [["hooks_waiting", t("waiting")]] },
  {
    title: t("Disk"),
    format: bytes,
    figures: [
      ["disk_used_bytes", t("used")],
      ["disk_free_bytes", t("free")],
    ],
    charted: 1,
  },
];

function Now({ health, metrics, window_seconds }: Figures) {
  const [worst, ...others] = health.problems.map((p) =>
    chinese && PROBLEMS[p.code] ? t(PROBLEMS[p.code], p.node_id, p.count) : p.message,
  );
  return (
    <>
      <Banner tone={TONES[health.state]}>
        <b>{worst ?? t("The server is healthy.")}</b>
        {others.map((sentence) => (
          <div>{sentence}</div>
        ))}
      </Banner>
      <dl class="tiles">
        {TOPICS.map(({ title, format, figures: [[name, label], second] }) => (
          <div>
            <dt>{title}</dt>
            <dd>
              <b>{format(metrics[name])}</b> {label}
            </dd>
            {second && (
              <dd>
                <span>{format(metrics[second[0]])}</span> {second[1]}
              </dd>
            )}
          </div>
        ))}
      </dl>
      <Note>
        {t(
          "Rates and times are those of the last {0} seconds. A dash means that nothing was measured.",
          Math.round(window_seconds),
        )}
      </Note>
    </>
  );
}

function Charts({ at, series, unreachable }: History) {
  return (
    <>
      {unreachable.length > 0 && <Note>{t("The charts lack these nodes: {0}.", unreachable.join(", "))}</Note>}
      <div class="charts">
        {TOPICS.map(({ title, format, figures, charted }) => (
          <Chart
            title={title}
            format={format}
            at={at}
            lines={figures.slice(0, charted).map(([name, label]) => [label, series[name]])}
          />
        ))}
      </div>
    </>
  );
}

function Refusals({ refusals, refusals_since_start, window_seconds }: Figures) {
  return (
    <Card title={t("Refused messages")}>
      <Table
        rows={refusals_since_start}
        empty={t("None since the start.")}
        columns={[
          [t("Reason"), (r) => reasonText(r.code, r.reason)],
          [
            t("Last {0} s", Math.round(window_seconds)),
            (r) => number(refusals.find(({ code }) => code === r.code)?.count ?? 0),
            "right",
          ],
          [t("Since the start"), (r) => number(r.count), "right"],
        ]}
      />
    </Card>
  );
}

export function Start({ query: { node_id, seconds = "900" } }: Routed) {
  const now = useGet<Figures>("/stats", { node_id }, LIVE_MS);
  const history = useGet<History>("/stats/history", { node_id, seconds, points: 180 }, HISTORY_MS);
  return (
    <>
      <Heading title={t("Start")}>
        <NodeChoice
          value={node_id}
          unchosen={t("All nodes")}
          onChoose={(node_id) => go("start", { node_id, seconds })}
        />
        <Choice
          label={t("Time range")}
          value={seconds}
          options={RANGES}
          onChoose={(seconds) => go("start", { node_id, seconds })}
        />
      </Heading>
      <Loaded from={now}>
        {(figures) => (
          <>
            <Now {...figures} />
            <Loaded from={history}>{(past) => <Charts {...past} />}</Loaded>
            <Refusals {...figures} />
          </>
        )}
      </Loaded>
    </>
  );
}
