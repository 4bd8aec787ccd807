// The Overview page: health, metrics and charts. It requests no lists, so its cost does not depend on the number of
// channels.

import type { HistoryResponse, StatsResponse, StatsSummary } from "../../../api-types";
import { REFRESH_MS, useGet } from "../api";
import { Chart } from "../chart";
import { type Format, bytes, millis, number, reasonText } from "../format";
import { type Phrase, isChinese, t } from "../i18n";
import { type PageProps, go } from "../route";
import { Banner, Card, Heading, Loaded, NodeSelect, Note, Select, Table } from "../ui";

const HISTORY_REFRESH_MS = 10_000;
const RANGES: [number, string][] = [
  [120, t("Last 2 minutes")],
  [900, t("Last 15 minutes")],
  [3_600, t("Last 1 hour")],
  [21_600, t("Last 6 hours")],
  [86_400, t("Last 24 hours")],
];
const TONES = { ok: "good", degraded: "warn", down: "bad" } as const;

/**
 * Translatable messages by health code; {0} is the node ID and {1} the count. The English UI shows the server's own
 * message instead.
 */
const PROBLEMS: Record<string, Phrase> = {
  not_serving: "Node {0} is not ready.",
  joining_or_leaving: "Node {0} is joining or leaving the cluster.",
  disk_full: "Node {0}: the disk is full and messages are rejected.",
  node_unreachable: "Node {0} is unreachable.",
  raft_alarm: "Node {0}: a Raft alarm was raised. Acknowledged data may be lost.",
  impaired: "Node {0} is impaired.",
  slots_leaderless: "{1} slots have no leader.",
  shard_stuck: "Node {0}: a shard is not responding.",
  data_corrupt: "Node {0}: data corruption detected.",
  writes_stalled: "Node {0}: writes are stalled.",
  sends_failing: "Node {0}: {1} messages failed to send.",
  under_replicated: "Node {0} leads {1} under-replicated slots.",
  clock_skew: "Node {0}: the clock differs from other nodes by {1} s. Deletion by age is suspended.",
  clock_jumped: "Node {0}: the clock has jumped ahead by {1} s. Deletion by age is suspended.",
  jwks_keys_missing: "Node {0}: no usable key from loginJwt.jwksUrl, so logins fail.",
  jwks_failing: "Node {0}: loginJwt.jwksUrl is failing, and its keys expire in {1} min.",
  interceptor_failing: "Node {0}: an interceptor is failing.",
  hook_failing: "Node {0}: hook delivery is failing, {1} events pending.",
  disk_low: "Node {0}: only {1} MiB of disk space left.",
  slow: "Node {0}: high latency, P99 is {1} ms.",
};

/**
 * Each panel is a tile and a chart. The tile shows the first two metrics, the first in large type. The chart shows the
 * first `charted` metrics, or all by default.
 */
const PANELS: { title: string; format: Format; metrics: [keyof StatsSummary, string][]; charted?: number }[] = [
  {
    title: t("Messages per second"),
    format: number,
    metrics: [
      ["stored_per_second", t("stored")],
      ["recvs_per_second", t("pushed")],
      ["refused_per_second", t("rejected")],
    ],
  },
  {
    title: "SEND → SENDACK",
    format: millis,
    metrics: [
      ["sendack_p50_ms", "P50"],
      ["sendack_p99_ms", "P99"],
    ],
  },
  {
    title: "SEND → RECV",
    format: millis,
    metrics: [
      ["recv_p50_ms", "P50"],
      ["recv_p99_ms", "P99"],
    ],
  },
  {
    title: t("Connections"),
    format: number,
    metrics: [
      ["connections", t("open")],
      ["users_online", t("users")],
    ],
  },
  { title: t("Hooks"), format: number, metrics: [["hooks_waiting", t("pending")]] },
  {
    title: t("Disk"),
    format: bytes,
    metrics: [
      ["disk_used_bytes", t("used")],
      ["disk_free_bytes", t("free")],
    ],
    charted: 1,
  },
];

function CurrentStats({ health, metrics, window_seconds }: StatsResponse) {
  const [worst, ...others] = health.problems.map((p) =>
    isChinese && PROBLEMS[p.code] ? t(PROBLEMS[p.code], p.node_id, p.count) : p.message,
  );
  return (
    <>
      <Banner tone={TONES[health.state]}>
        <b>{worst ?? t("The server is healthy.")}</b>
        {others.map((message) => (
          <div>{message}</div>
        ))}
      </Banner>
      <dl class="tiles">
        {PANELS.map(({ title, format, metrics: [[name, label], second] }) => (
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
        {t("Rates and latencies cover the last {0} seconds. A dash means no data.", Math.round(window_seconds))}
      </Note>
    </>
  );
}

function Charts({ at, series, unreachable }: HistoryResponse) {
  return (
    <>
      {unreachable.length > 0 && (
        <Note>{t("The charts exclude these unreachable nodes: {0}.", unreachable.join(", "))}</Note>
      )}
      <div class="charts">
        {PANELS.map(({ title, format, metrics, charted }) => (
          <Chart
            title={title}
            format={format}
            at={at}
            lines={metrics.slice(0, charted).map(([name, label]) => [label, series[name]])}
          />
        ))}
      </div>
    </>
  );
}

function Refusals({ refusals, refusals_since_start, window_seconds }: StatsResponse) {
  return (
    <Card title={t("Rejected messages")}>
      <Table
        rows={refusals_since_start}
        empty={t("No messages rejected since startup.")}
        columns={[
          [t("Reason"), (r) => reasonText(r.code, r.reason)],
          [
            t("Last {0} s", Math.round(window_seconds)),
            (r) => number(refusals.find(({ code }) => code === r.code)?.count ?? 0),
            "right",
          ],
          [t("Since startup"), (r) => number(r.count), "right"],
        ]}
      />
    </Card>
  );
}

export function Overview({ query: { node_id, seconds = "900" } }: PageProps) {
  const stats = useGet<StatsResponse>("/stats", { node_id }, REFRESH_MS);
  const history = useGet<HistoryResponse>("/stats/history", { node_id, seconds, points: 180 }, HISTORY_REFRESH_MS);
  return (
    <>
      <Heading title={t("Overview")}>
        <NodeSelect
          value={node_id}
          defaultLabel={t("All nodes")}
          onSelect={(node_id) => go("overview", { node_id, seconds })}
        />
        <Select
          label={t("Time range")}
          value={seconds}
          options={RANGES}
          onSelect={(seconds) => go("overview", { node_id, seconds })}
        />
      </Heading>
      <Loaded from={stats}>
        {(current) => (
          <>
            <CurrentStats {...current} />
            <Loaded from={history}>{(data) => <Charts {...data} />}</Loaded>
            <Refusals {...current} />
          </>
        )}
      </Loaded>
    </>
  );
}
