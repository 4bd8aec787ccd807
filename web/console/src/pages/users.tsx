// The Users page and the user details page.

import type {
  ChannelInfo,
  ClusterStatus,
  ConnectionPage,
  Device,
  MaxMessageSeq,
  Membership,
  OnlineDevice,
  TimelineResponse,
  UserSummary,
} from "../../../api-types";
import { REFRESH_MS, get, post, useGet, useLoad } from "../api";
import { deviceName, levelName, number, typeName } from "../format";
import { t } from "../i18n";
import { type Channel, PERSON, canonicalChannel } from "../model";
import { UserActions } from "../moderation";
import { type PageProps, go } from "../route";
import { TimelineTable } from "../timeline";
import { Badge, Card, ChannelLink, FlagBadges, Heading, InlineForm, Loaded, Note, Paged, Table, UserLink } from "../ui";
import { AccessLists } from "./channels";

/** Longer than the default interval, because each node scans all of its connections to find those of one user. */
const CONNECTIONS_REFRESH_MS = 15_000;

export function UserTable({ users }: { users: UserSummary[] }) {
  const uids = users.map(({ uid }) => uid);
  const online = useLoad(
    async () => (uids.length ? post<OnlineDevice[]>("/user/onlinestatus", uids) : []),
    uids,
    REFRESH_MS,
  ).data;
  const state = ({ uid }: UserSummary) =>
    !online ? (
      "–"
    ) : online.some((entry) => entry.uid === uid) ? (
      <Badge tone="good">{t("online")}</Badge>
    ) : (
      <Badge>{t("offline")}</Badge>
    );
  return (
    <Table
      rows={users}
      columns={[
        ["uid", ({ uid }) => <UserLink uid={uid} />],
        [t("Status"), state],
        [
          t("Registered devices"),
          ({ devices }) => devices.map((d) => `${deviceName(d.device_flag)} (${levelName(d.device_level)})`).join(", "),
        ],
      ]}
    />
  );
}

export function Users({ query: { prefix } }: PageProps) {
  return (
    <>
      <Heading title={t("Users")}>
        <InlineForm
          label={t("ID prefix")}
          button={t("Filter")}
          value={prefix}
          onSubmit={(prefix) => go("users", { prefix })}
        />
      </Heading>
      <article>
        <Paged<UserSummary> path="/users" query={{ prefix }}>
          {(items) => <UserTable users={items} />}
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
              [t("Token"), (d) => (d.has_token ? t("set (hidden)") : t("signed out"))],
            ]}
          />
        )}
      </Loaded>
      <Note>
        {t("By default, webhooks report a user as offline unless a master device is connected.")}{" "}
        {t("If token authentication (tokenAuthOn) is off, every device logs in as a slave.")}
      </Note>
    </Card>
  );
}

async function loadConnections(uid: string) {
  const { nodes } = await get<ClusterStatus>("/cluster/status");
  const query = (node_id: number) =>
    get<ConnectionPage>("/connz", { node_id, uid, exact: 1, limit: 100 }).catch(() => undefined);
  const responses = await Promise.all(nodes.map(({ id, state }) => (state === "unreachable" ? undefined : query(id))));
  return {
    rows: responses.flatMap((response) => response?.connections ?? []),
    unresponsive: nodes.filter((_, n) => !responses[n]).map(({ id }) => id),
  };
}

export function Connections({ uid }: { uid: string }) {
  const loading = useLoad(() => loadConnections(uid), [uid], CONNECTIONS_REFRESH_MS);
  return (
    <Card title={t("Connections")}>
      <Loaded from={loading}>
        {({ rows, unresponsive }) => (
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
            {unresponsive.length > 0 && <Note>{t("No response from these nodes: {0}.", unresponsive.join(", "))}</Note>}
          </>
        )}
      </Loaded>
    </Card>
  );
}

function ReadPositions({ uid, channels }: { uid: string; channels: Channel[] }) {
  const row = async (channel: Channel) => ({
    channel: canonicalChannel(uid, channel),
    ...(await get<Membership>("/user/membership", { ...channel, uid })),
    ...(await get<MaxMessageSeq>("/channel/max_message_seq", { ...channel, login_uid: uid })),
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

export function UserPage({ query: { uid = "" } }: PageProps) {
  const personChannel = { channel_id: uid, channel_type: PERSON };
  const info = useGet<ChannelInfo>("/channel/info", personChannel);
  const timeline = useGet<TimelineResponse>("/timeline", { uid, limit: 50 });
  return (
    <>
      <Heading title={uid}>
        {info.data && <FlagBadges flags={info.data} />}
        {info.data && <UserActions uid={uid} info={info.data} reload={info.reload} />}
      </Heading>
      <div class="columns">
        <Devices uid={uid} />
        <Connections uid={uid} />
      </div>
      <Card title={t("Channels")}>
        <Paged<Channel> path="/user/channels" query={{ uid, limit: 10 }}>
          {(items) => <ReadPositions uid={uid} channels={items} />}
        </Paged>
      </Card>
      <div class="columns">
        <Loaded from={info}>{(info) => <AccessLists channel={personChannel} info={info} />}</Loaded>
      </div>
      <Card
        title={t("Timeline")}
        tools={
          <button class="outline" onClick={timeline.reload}>
            {t("Refresh")}
          </button>
        }
      >
        <Loaded from={timeline}>{(timeline) => <TimelineTable timeline={timeline} uid={uid} />}</Loaded>
      </Card>
    </>
  );
}
