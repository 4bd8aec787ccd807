// The Channels page, the channel details page and the Messages page.

import type { ChannelInfo, ChannelSummary, ListEntry } from "../../../api-types";
import { useGet } from "../api";
import { MessageHistory } from "../history";
import { channelName, number, typeName } from "../format";
import { t } from "../i18n";
import { type Channel, canonicalChannel, channelKey, participants } from "../model";
import { type PageProps, go, href } from "../route";
import { Badge, Card, ChannelLink, FlagBadges, Heading, InlineForm, Loaded, Note, Paged, Table, UserLink } from "../ui";

const channelFromQuery = (query: PageProps["query"]): Channel => ({
  channel_id: query.channel_id ?? "",
  channel_type: Number(query.channel_type),
});

const isCommandChannel = (channel: Channel) => channel.channel_id.endsWith("____cmd");

const CommandChannelNote = () => (
  <Note>
    {t("A channel marked (commands) stores command messages: instructions for the app that users do not see.")}
  </Note>
);

export function ChannelTable({ channels }: { channels: ChannelSummary[] }) {
  return (
    <>
      <Table
        rows={channels}
        columns={[
          [
            t("Channel"),
            (c) => (
              <>
                <ChannelLink channel={c} /> <FlagBadges flags={c} />
              </>
            ),
          ],
          [t("Type"), (c) => typeName(c.channel_type)],
          [t("Members"), (c) => !participants(c) && number(c.subscriber_count), "right"],
          [t("Last seq"), (c) => number(c.last_seq), "right"],
          [t("Slot"), (c) => c.slot, "right"],
        ]}
      />
      {channels.some(isCommandChannel) && <CommandChannelNote />}
    </>
  );
}

export function Channels({ query: { prefix } }: PageProps) {
  return (
    <>
      <Heading title={t("Channels")}>
        <InlineForm
          label={t("ID prefix")}
          button={t("Filter")}
          value={prefix}
          onSubmit={(prefix) => go("channels", { prefix })}
        />
      </Heading>
      <article>
        <Paged<ChannelSummary> path="/channels" query={{ prefix }}>
          {(items) => <ChannelTable channels={items} />}
        </Paged>
      </article>
    </>
  );
}

const UidList = ({ uids }: { uids: string[] }) =>
  uids.length ? (
    <ul class="uid-list">
      {uids.map((uid) => (
        <li>
          <UserLink uid={uid} />
        </li>
      ))}
    </ul>
  ) : (
    <Note>{t("None")}</Note>
  );

function UidListCard({
  title,
  count,
  path,
  channel,
}: {
  title: string;
  count: number;
  path: string;
  channel: Channel;
}) {
  return (
    <Card title={title} tools={<Badge>{number(count)}</Badge>}>
      <Paged<ListEntry> path={path} query={channel}>
        {(items) => <UidList uids={items.map(({ uid }) => uid)} />}
      </Paged>
    </Card>
  );
}

/** Shows the deny list and the allow list of a channel or user. */
export function AccessLists({ channel, info }: { channel: Channel; info: ChannelInfo }) {
  return (
    <>
      <UidListCard title={t("Deny list")} count={info.blacklist_count} path="/channel/blacklist" channel={channel} />
      <UidListCard title={t("Allow list")} count={info.whitelist_count} path="/channel/whitelist" channel={channel} />
    </>
  );
}

export function ChannelPage({ query }: PageProps) {
  const channel = channelFromQuery(query);
  const uids = participants(channel);
  const info = useGet<ChannelInfo>("/channel/info", channel);
  return (
    <>
      <Heading title={channelName(channel)}>
        <Badge>{typeName(channel.channel_type)}</Badge>
        {info.data && <FlagBadges flags={info.data} />}
      </Heading>
      {isCommandChannel(channel) && <CommandChannelNote />}
      <div class="split">
        <div>
          {uids ? (
            <Card title={t("Members")}>
              <UidList uids={uids} />
            </Card>
          ) : (
            <Loaded from={info}>
              {(info) => (
                <>
                  <UidListCard
                    title={t("Members")}
                    count={info.subscriber_count}
                    path="/channel/subscribers"
                    channel={channel}
                  />
                  <AccessLists channel={channel} info={info} />
                </>
              )}
            </Loaded>
          )}
        </div>
        <Card title={t("Messages")}>
          <MessageHistory channel={channel} />
        </Card>
      </div>
    </>
  );
}

export function Messages({ query }: PageProps) {
  const { uid = "" } = query;
  const selected = channelFromQuery(query);
  const entry = (channel: Channel) => (
    <a
      href={href("messages", { uid, ...channelKey(channel) })}
      aria-current={
        channel.channel_id === selected.channel_id && channel.channel_type === selected.channel_type
          ? "true"
          : undefined
      }
    >
      {channelName(channel)} <small>{typeName(channel.channel_type)}</small>
    </a>
  );
  return (
    <>
      <Heading title={t("Messages")}>
        <InlineForm
          label={t("Filter by UID")}
          button={t("Filter")}
          value={uid}
          onSubmit={(uid) => go("messages", { uid })}
        />
      </Heading>
      <div class="split">
        <Card title={t("Conversations")}>
          <Paged<Channel> path={uid ? "/user/channels" : "/channels"} query={{ uid, limit: 12 }}>
            {(items) =>
              items.length ? (
                <div class="conversations">{items.map((channel) => entry(canonicalChannel(uid, channel)))}</div>
              ) : (
                <Note>{t("None")}</Note>
              )
            }
          </Paged>
        </Card>
        {selected.channel_id ? (
          <Card title={channelName(selected)}>
            <MessageHistory channel={selected} />
          </Card>
        ) : (
          <Note>{t("Select a conversation.")}</Note>
        )}
      </div>
    </>
  );
}
