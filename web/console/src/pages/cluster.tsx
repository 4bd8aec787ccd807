// The Cluster page: nodes, slot leaders, leadership transfers, the state of the replicas, and their moves.

import { useState } from "preact/hooks";
import type { ClusterStatus, SlotStatus } from "../../../api-types";
import { REFRESH_MS, get, post, useLoad } from "../api";
import { bytes, number, yesNo } from "../format";
import { type Phrase, t } from "../i18n";
import { Action, Badge, Banner, Card, Heading, Loaded, Note, Properties, Select, Table, usePermission } from "../ui";

interface ClusterView {
  status: ClusterStatus;
  slots: SlotStatus[];
}

const COLORS = 5;
const STATES: Record<string, string> = {
  ready: t("ready"),
  impaired: t("impaired"),
  "not ready": t("not ready"),
  unreachable: t("unreachable"),
};
const MEMBERSHIPS: Record<string, string> = {
  joining: t("joining"),
  leaving: t("leaving"),
  repairing: t("being repaired"),
  awaiting_store: t("being replaced"),
};
const STAGES: Record<string, string> = {
  configuring: t("configuring"),
  copying: t("copying"),
  transferring: t("transferring leadership"),
  verifying: t("verifying"),
};
/** The text of each kind of change. {0} is the node, and {1} is the number of slots. */
const CHANGES: Record<string, Phrase> = {
  join: "Node {0} is joining.",
  remove: "Node {0} is being removed.",
  repair: "Node {0} is being repaired.",
  replace: "Node {0} is being replaced.",
  delete: "Node {0} is deleting replicas that have moved away.",
  queued_moves: "Slots that must move: {1}.",
  balance: "The replicas are being balanced.",
};

const colorClass = ({ nodes }: ClusterStatus, node: number) =>
  `node-${nodes.findIndex(({ id }) => id === node) % COLORS}`;

function Summary({ status, slots }: ClusterView) {
  const ready = status.nodes.filter(({ state }) => state === "ready").length;
  const [leaderless, moving] = [status.slots.length - slots.length, slots.filter((s) => s.moving_to).length];
  // The status also counts the slots without a leader.
  const behind = Math.max(0, status.slots_under_replicated - leaderless);
  const supported = Math.min(...status.nodes.map((node) => node.supported_feature_level ?? 0));
  return (
    <Banner tone={leaderless ? "bad" : status.healthy ? "good" : "warn"}>
      <b>{t("Nodes ready: {0} of {1}.", ready, status.nodes.length)}</b>{" "}
      {t("Slots: {0} leaderless, {1} transferring leadership, {2} under-replicated.", leaderless, moving, behind)}{" "}
      {status.failures_survived === null
        ? t("Some slots have no majority of running replicas.")
        : t(
            "Replication factor: {0}. Nodes that may fail now: {1}.",
            status.replication_factor,
            status.failures_survived,
          )}{" "}
      {t("Feature level: {0}.", status.feature_level)}
      {supported > status.feature_level && (
        <div>{t("All nodes support level {0}. To activate it, run: wukongim cluster upgrade", supported)}</div>
      )}
      {status.settings_change_unfinished && <div>{t("A change of settings is unfinished.")}</div>}
      {status.warnings.map((warning) => (
        <div>{t("Warning: {0}", warning)}</div>
      ))}
    </Banner>
  );
}

function InSync({ node }: { node: ClusterStatus["nodes"][number] }) {
  const progress = t("Copied: {0} channels, {1}", number(node.channels_copied), bytes(node.bytes_copied));
  return (
    <>
      <Badge tone={node.replicas_in_sync < node.replicas ? "warn" : "good"}>
        {node.replicas_in_sync} / {node.replicas}
      </Badge>{" "}
      {node.bytes_copied ? progress : ""}
    </>
  );
}

function Nodes({ status }: { status: ClusterStatus }) {
  return (
    <Table
      rows={status.nodes}
      columns={[
        [t("Node"), (n) => <span class={`badge ${colorClass(status, n.id)}`}>{n.id}</span>],
        [
          t("Status"),
          (n) => (
            <>
              <Badge tone={n.state === "ready" ? "good" : "bad"}>{STATES[n.state]}</Badge>{" "}
              {MEMBERSHIPS[n.membership] && <Badge tone="warn">{MEMBERSHIPS[n.membership]}</Badge>} {n.error}
            </>
          ),
        ],
        [t("Zone"), (n) => n.zone],
        [t("Address"), (n) => n.tcp_addr],
        [t("Version"), (n) => n.version],
        [t("Uptime"), (n) => n.uptime],
        [t("Connections"), (n) => number(n.connections), "right"],
        [t("Leader slots"), (n) => n.slots_led, "right"],
        [t("Replicas in sync"), (n) => <InSync node={n} />],
        [t("Safe to stop"), (n) => <span title={n.stop_blocker}>{yesNo(n.can_stop)}</span>],
      ]}
    />
  );
}

function Changes({ status, reload }: { status: ClusterStatus; reload(): void }) {
  const toggle = (
    <Action resource="cluster" run={() => post(status.paused ? "/cluster/resume" : "/cluster/pause").then(reload)}>
      {status.paused ? t("Resume moves") : t("Pause moves")}
    </Action>
  );
  return (
    <Card title={t("Changes")} tools={toggle}>
      {status.paused && <Note>{t("The planner is paused and starts no moves.")}</Note>}
      {status.changes.length > 0 && (
        <Table
          rows={status.changes}
          columns={[
            [t("Change"), (c) => (CHANGES[c.kind] ? t(CHANGES[c.kind], c.node_id, c.slots.length) : c.description)],
            [t("Waits for"), (c) => c.waits_for],
          ]}
        />
      )}
      <Table
        rows={status.moves}
        rowKey={(m) => m.slot}
        empty={t("No replica is moving.")}
        columns={[
          [t("Slot"), (m) => (m.slot < status.slots.length ? m.slot : t("Cluster"))],
          [t("Replicas"), (m) => `${m.from.join(", ")} → ${m.to.join(", ")}`],
          [t("Status"), (m) => (m.blocked ? <Badge tone="bad">{t("blocked")}</Badge> : STAGES[m.stage])],
          [t("Progress"), (m) => t("Copied: {0} channels, {1}", number(m.channels_copied), bytes(m.bytes_copied))],
          [t("Waits for"), (m) => m.waits_for],
        ]}
      />
      {status.moves_left > 0 && <Note>{t("Moves left: {0}.", status.moves_left)}</Note>}
    </Card>
  );
}

/** Moves a replica of `slot` to an active node that has none. Renders nothing if there is no such node. */
function MoveReplica({ status, slot, reload }: { status: ClusterStatus; slot: SlotStatus; reload(): void }) {
  const [chosen, choose] = useState<{ from?: number; to?: number }>({});
  const free = status.nodes.filter((n) => n.membership === "active" && !slot.voters.includes(n.id)).map((n) => n.id);
  if (!usePermission("cluster:w") || !free.length) return null;
  const from = slot.voters.find((id) => id === chosen.from) ?? slot.voters[0];
  const to = free.find((id) => id === chosen.to) ?? free[0];
  const options = (phrase: Phrase, ids: number[]) => ids.map((id): [number, string] => [id, t(phrase, id)]);
  return (
    <div class="tools">
      <Select
        label={t("Source")}
        value={String(from)}
        options={options("From node {0}", slot.voters)}
        onSelect={(id) => choose({ from: Number(id), to })}
      />
      <Select
        label={t("Destination")}
        value={String(to)}
        options={options("To node {0}", free)}
        onSelect={(id) => choose({ from, to: Number(id) })}
      />
      <Action
        resource="cluster"
        run={() => post("/cluster/move", { slot: slot.id, from_node_id: from, to_node_id: to }).then(reload)}
      >
        {t("Move replica")}
      </Action>
    </div>
  );
}

function Details({ status, slot, reload }: { status: ClusterStatus; slot?: SlotStatus; reload(): void }) {
  if (!slot) return <Note>{t("This slot has no reachable leader.")}</Note>;
  const transferTargets = slot.voters.filter((node) => node !== slot.leader_id && !slot.behind.includes(node));
  return (
    <>
      <Properties
        items={[
          [t("Leader"), slot.moving_to ? `${slot.leader_id} → ${slot.moving_to}` : slot.leader_id],
          [t("Replicas"), slot.voters.join(", ")],
          [t("Replicas not in sync"), slot.out_of_sync.join(", ") || t("None")],
          [t("Epoch"), slot.epoch],
          [t("Committed entries"), number(slot.committed)],
        ]}
      />
      <div class="tools">
        {transferTargets.map((node_id) => (
          <Action
            key={`${slot.id} ${node_id}`}
            resource="cluster"
            run={() => post("/cluster/transfer", { slot: slot.id, node_id }).then(reload)}
          >
            {t("Transfer to node {0}", node_id)}
          </Action>
        ))}
      </div>
      <MoveReplica key={slot.id} status={status} slot={slot} reload={reload} />
    </>
  );
}

function SlotMap({ status, slots, selected, select }: ClusterView & { selected: number; select(id: number): void }) {
  // Radio buttons make the grid a single tab stop that the arrow keys navigate.
  const cell = ({ id }: { id: number }) => {
    const slot = slots.find((slot) => slot.id === id);
    return (
      <label class={slot ? colorClass(status, slot.leader_id) : "bad"}>
        <input type="radio" name="slot" checked={id === selected} onChange={() => select(id)} />
        <small>{id}</small>{" "}
        <b>
          {slot?.leader_id ?? "?"}
          {slot?.moving_to ? " →" : slot?.out_of_sync.some((node) => slot.voters.includes(node)) ? " !" : ""}
        </b>
      </label>
    );
  };
  return (
    <>
      <div class="slots" role="radiogroup" aria-label={t("Slot")}>
        {status.slots.map(cell)}
      </div>
      <Note>
        {t("Each cell shows a slot and its leader node. → leadership transfer, ! under-replicated, ? no leader.")}
      </Note>
    </>
  );
}

export function Cluster() {
  const [selected, select] = useState(0);
  const loading = useLoad(
    () => Promise.all([get<ClusterStatus>("/cluster/status"), get<SlotStatus[]>("/cluster/slots")]),
    [],
    REFRESH_MS,
  );
  return (
    <>
      <Heading title={t("Cluster")} />
      <Loaded from={loading}>
        {([status, slots]) => (
          <>
            <Summary status={status} slots={slots} />
            <Card title={t("Nodes")}>
              <Nodes status={status} />
            </Card>
            {status.cluster_id && <Changes status={status} reload={loading.reload} />}
            <div class="split reverse">
              <Card title={t("Slots")}>
                <SlotMap status={status} slots={slots} selected={selected} select={select} />
              </Card>
              <Card title={t("Slot {0}", selected)}>
                <Details status={status} slot={slots.find(({ id }) => id === selected)} reload={loading.reload} />
              </Card>
            </div>
          </>
        )}
      </Loaded>
    </>
  );
}
