// The Cluster page: nodes, slot leaders, leadership transfers and the state of the replicas.

import { useState } from "preact/hooks";
import { REFRESH_MS, get, post, useLoad } from "../api";
import { bytes, number, yesNo } from "../format";
import { t } from "../i18n";
import type { ClusterStatus } from "../model";
import { Action, Badge, Banner, Card, Heading, Loaded, Note, Properties, Table } from "../ui";

interface Slot {
  id: number;
  leader_id: number;
  epoch: number;
  committed: number;
  voters: number[];
  behind: number[];
  out_of_sync: number[];
  moving_to: number;
}
interface ClusterView {
  status: ClusterStatus;
  slots: Slot[];
}

const COLORS = 5;
const STATES: Record<string, string> = {
  ready: t("ready"),
  impaired: t("impaired"),
  "not ready": t("not ready"),
  unreachable: t("unreachable"),
};

const colorClass = ({ nodes }: ClusterStatus, node: number) =>
  `node-${nodes.findIndex(({ id }) => id === node) % COLORS}`;

function Summary({ status, slots }: ClusterView) {
  const ready = status.nodes.filter(({ state }) => state === "ready").length;
  const [leaderless, moving, outOfSync] = [
    status.slots.length - slots.length,
    slots.filter((s) => s.moving_to).length,
    slots.filter((s) => s.out_of_sync.length).length,
  ];
  return (
    <Banner tone={leaderless ? "bad" : outOfSync || ready < status.nodes.length ? "warn" : "good"}>
      <b>{t("Nodes ready: {0} of {1}.", ready, status.nodes.length)}</b>{" "}
      {t("Slots: {0} leaderless, {1} transferring leadership, {2} under-replicated.", leaderless, moving, outOfSync)}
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
              <Badge tone={n.state === "ready" ? "good" : "bad"}>{STATES[n.state]}</Badge> {n.error}
            </>
          ),
        ],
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

function Details({ slot, reload }: { slot?: Slot; reload(): void }) {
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
          {slot?.moving_to ? " →" : slot?.out_of_sync.length ? " !" : ""}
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
    () => Promise.all([get<ClusterStatus>("/cluster/status"), get<Slot[]>("/cluster/slots")]),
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
            <div class="split reverse">
              <Card title={t("Slots")}>
                <SlotMap status={status} slots={slots} selected={selected} select={select} />
              </Card>
              <Card title={t("Slot {0}", selected)}>
                <Details slot={slots.find(({ id }) => id === selected)} reload={loading.reload} />
              </Card>
            </div>
          </>
        )}
      </Loaded>
    </>
  );
}
