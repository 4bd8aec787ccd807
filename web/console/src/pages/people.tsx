// All people, and everything about one of them.

import { LIVE_MS, get, post, useGet, useLoad } from "../api";
import { deviceName, levelName, number, typeName } from "../format";
import { t } from "../i18n";
import {
  type Channel,
  type ChannelInfo,
  type ClusterStatus,
  type Device,
  type Membership,
  PERSON,
  type User,
  seenBy,
} from "../model";
import { type Routed, go } from "../route";
import { type Trail, TrailTable } from "../trail";
import { Ask, Badge, Card, ChannelLink, FlagBadges, Heading, Loaded, Note, Paged, PersonLink, Table } from "../ui";
import { Lists } from "./channels";

interface Connection {
  node_id: number;
  uid: string;
  device: string;
  device_id: string;
  ip: string;
  uptime: string;
}

/** To find a person's connections, each node looks through all of its own. */
const CONNECTIONS_MS = 15_000;

export function PeopleTable({ users }: { users: User[] }) {
  const uids = users.map(({ uid }) => uid);
  const online = useLoad(
    async () => (uids.length ? post<{ uid: string }[]>("/user/onlinestatus", uids) : []),
    uids,
    LIVE_MS,
  ).data;
  const state = ({ uid }: User) =>
    !online ? (
      "–"
    ) : online.some((one) => one.uid === uid) ? (
      <Badge tone="good">{t("online")}</Badge>
    ) : (
      <Badge>{t("offline")}</Badge>
    );
  return (
    <Table
      rows={users}
      columns={[
        ["uid", ({ uid }) => <PersonLink uid={uid} />],
        [t("State"), state],
        [
          t("Registered devices"),
          ({ devices }) => devices.map((d) => `${deviceName(d.device_flag)} (${levelName(d.device_level)})`).join(", "),
        ],
      ]}
    />
  );
}

export function People({ query: { prefix } }: Routed) {
  return (
    <>
      <Heading title={t("People")}>
        <Ask
          label={t("Id begins with")}
          button={t("Filter")}
          value={prefix}
          onAsk={(prefix) => go("people", { prefix })}
        />
      </Heading>
      <article>
        <Paged<User> path="/users" query={{ prefix }}>
          {(items) => <PeopleTable users={items} />}
        </Paged>
      </article>
    </>
  );
}

export function Devices({ uid }: { uid: string }) {
  return (
    <Card title={t("Registered devices")}>
      <Loaded from={useGet<Device[]>("/user/devices", { uid })}>
        {(devices) => (
          <Table
            rows={devices}
            columns={[
              [t("Device"), (d) => deviceName(d.device_flag)],
              [t("Level"), (d) => levelName(d.device_level)],
              [t("Token"), (d) => (d.has_token ? t("set, never shown") : t("signed out"))],
            ]}
          />
        )}
      </Loaded>
      <Note>
        {t(
          "By default, webhooks call somebody offline unless a master device is connected. While tokens are not checked (tokenAuthOn), every device logs in as a slave.",
        )}
      </Note>
    </Card>
  );
}

async function connections(uid: string) {
  const { nodes } = await get<ClusterStatus>("/cluster/status");
  const ask = (node_id: number) =>
    get<{ connections: Connection[] }>("/connz", { node_id, uid, exact: 1, limit: 100 }).catch(() => undefined);
  const answers = await Promise.all(nodes.map(({ id, state }) => (state === "unreachable" ? undefined : ask(id))));
  return {
    rows: answers.flatMap((answer) => answer?.connections ?? []),
    silent: nodes.filter((_, n) => !answers[n]).map(({ id }) => id),
  };
}

export function Connections({ uid }: { uid: string }) {
  const loading = useLoad(() => connections(uid), [uid], CONNECTIONS_MS);
  return (
    <Card title={t("Connections")}>
      <Loaded from={loading}>
        {({ rows, silent }) => (
          <>
            <Table
              rows={rows}

              columns={[
                [t("Device"), (c) => `${c.device} ${c.device_id}`],
                [t("Address"), (c) => c.ip],
                [t("Uptime"), (c) => c.uptime],
                [t("Node"), (c) => c.node_id],
              ]}
            />
            {silent.length > 0 && <Note>{t("These nodes did not answer: {0}.", silent.join(", "))}</Note>}
          </>
        )}
      </Loaded>
    </Card>
  );
}

function Positions({ uid, channels }: { uid: string; channels: Channel[] }) {
  const row = async (channel: Channel) => ({
    channel: seenBy(uid, channel),
    ...(await get<Membership>("/user/membership", { ...channel, uid })),
    ...(await get<{ message_seq: number }>("/channel/max_message_seq", { ...channel, login_uid: uid })),
  });
  return (
    <Loaded from={useLoad(() => Promise.all(channels.map(row)), [uid, channels])}>
      {(rows) => (
        <Table
          rows={rows}
          columns={[
            [
              t("Channel"),
              (r) => (
                <>
                  <ChannelLink channel={r.channel} /> {r.blacklisted && <Badge tone="warn">{t("Deny list")}</Badge>}
                </>
              ),
            ],
            [t("Type"), (r) => typeName(r.channel.channel_type)],
            [t("Read up to"), (r) => number(r.position?.read_seq), "right"],
            [t("Last seq"), (r) => number(r.message_seq), "right"],
          ]}
        />
      )}
    </Loaded>
  );
}

export function Person({ query: { uid = "" } }: Routed) {
  const own = { channel_id: uid, channel_type: PERSON };
  const info = useGet<ChannelInfo>("/channel/info", own);
  const trail = useGet<Trail>("/timeline", { uid, limit: 50 });
  return (
    <>
      <Heading title={uid}>{info.data && <FlagBadges of={info.data} />}</Heading>
      <div class="columns">
        <Devices uid={uid} />
        <Connections uid={uid} />
      </div>
      <Card title={t("Channels")}>
        <Paged<Channel> path="/user/channels" query={{ uid, limit: 10 }}>
          {(items) => <Positions uid={uid} channels={items} />}
        </Paged>
      </Card>
      <div class="columns">
        <Loaded from={info}>{(info) => <Lists channel={own} info={info} />}</Loaded>
      </div>
      <Card
        title={t("What happened")}
        tools={
          <button class="outline" onClick={trail.reload}>
            {t("Refresh")}
          </button>
        }
      >
        <Loaded from={trail}>{(trail) => <TrailTable trail={trail} uid={uid} />}</Loaded>
      </Card>
    </>
  );
}
