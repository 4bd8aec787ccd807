// All channels, one of them, and the view that reads like a messenger.

import { useGet } from "../api";
import { Chat } from "../chat";
import { channelName, number, typeName } from "../format";
import { t } from "../i18n";
import { type Channel, type ChannelInfo, type ListedChannel, named, pair, seenBy } from "../model";
import { type Routed, go, href } from "../route";
import { Ask, Badge, Card, ChannelLink, FlagBadges, Heading, Loaded, Note, Paged, PersonLink, Table } from "../ui";

const chosen = (query: Routed["query"]): Channel => ({
  channel_id: query.channel_id ?? "",
  channel_type: Number(query.channel_type),
});

export function ChannelTable({ channels }: { channels: ListedChannel[] }) {
  return (
    <Table
      rows={channels}
      columns={[
        [
          t("Channel"),
          (c) => (
            <>
              <ChannelLink channel={c} /> <FlagBadges of={c} />
            </>
          ),
        ],
        [t("Type"), (c) => typeName(c.channel_type)],
        [t("Members"), (c) => !pair(c) && number(c.subscriber_count), "right"],
        [t("Last seq"), (c) => number(c.last_seq), "right"],
        [t("Slot"), (c) => c.slot, "right"],
      ]}
    />
  );
}

export function Channels({ query: { prefix } }: Routed) {
  return (
    <>
      <Heading title={t("Channels")}>
        <Ask
          label={t("Id begins with")}
          button={t("Filter")}
          value={prefix}
          onAsk={(prefix) => go("channels", { prefix })}
        />
      </Heading>
      <article>
        <Paged<ListedChannel> path="/channels" query={{ prefix }}>
          {(items) => <ChannelTable channels={items} />}
        </Paged>
      </article>
    </>
  );
}

const Names = ({ uids }: { uids: string[] }) =>
  uids.length ? (
    <ul class="names">
      {uids.map((uid) => (
        <li>
          <PersonLink uid={uid} />
        </li>
      ))}
    </ul>
  ) : (
    <Note>{t("None.")}</Note>
  );

function List({ title, count, path, channel }: { title: string; count: number; path: string; channel: Channel }) {
  return (
    <Card title={title} tools={<Badge>{number(count)}</Badge>}>
      <Paged<{ uid: string }> path={path} query={channel}>
        {(items) => <Names uids={items.map(({ uid }) => uid)} />}
      </Paged>
    </Card>
  );
}

/** Who may not write to a channel or a person, and who alone may. */
export function Lists({ channel, info }: { channel: Channel; info: ChannelInfo }) {
  return (
    <>
      <List title={t("Deny list")} count={info.blacklist_count} path="/channel/blacklist" channel={channel} />
      <List title={t("Allow list")} count={info.whitelist_count} path="/channel/whitelist" channel={channel} />
    </>
  );
}

export function ChannelPage({ query }: Routed) {
  const channel = chosen(query);
  const both = pair(channel);
  const info = useGet<ChannelInfo>("/channel/info", channel);
  return (
    <>
      <Heading title={channelName(channel)}>
        <Badge>{typeName(channel.channel_type)}</Badge>
        {info.data && <FlagBadges of={info.data} />}
      </Heading>
      <div class="split">
        <div>
          {both ? (
            <Card title={t("Members")}>
              <Names uids={both} />
            </Card>
          ) : (
            <Loaded from={info}>
              {(info) => (
                <>
                  <List
                    title={t("Members")}
                    count={info.subscriber_count}
                    path="/channel/subscribers"
                    channel={channel}
                  />
                  <Lists channel={channel} info={info} />
                </>
              )}
            </Loaded>
          )}
        </div>
        <Card title={t("Messages")}>
          <Chat channel={channel} />
        </Card>
      </div>
    </>
  );
}

export function Messages({ query }: Routed) {
  const { uid = "" } = query;
  const open = chosen(query);
  const entry = (channel: Channel) => (
    <a
      href={href("messages", { uid, ...named(channel) })}
      aria-current={
        channel.channel_id === open.channel_id && channel.channel_type === open.channel_type ? "true" : undefined
      }
    >
      {channelName(channel)} <small>{typeName(channel.channel_type)}</small>
    </a>
  );
  return (
    <>
      <Heading title={t("Messages")}>
        <Ask label={t("Chats of this uid")} button={t("Filter")} value={uid} onAsk={(uid) => go("messages", { uid })} />
      </Heading>
      <div class="split">
        <Card title={t("Chats")}>
          <Paged<Channel> path={uid ? "/user/channels" : "/channels"} query={{ uid, limit: 12 }}>
            {(items) =>
              items.length ? (
                <div class="chats">{items.map((channel) => entry(seenBy(uid, channel)))}</div>
              ) : (
                <Note>{t("None.")}</Note>
              )
            }
          </Paged>
        </Card>
        {open.channel_id ? (
          <Card title={channelName(open)}>
            <Chat channel={open} />
          </Card>
        ) : (
          <Note>{t("Choose a chat.")}</Note>
        )}
      </div>
    </>
  );
}
