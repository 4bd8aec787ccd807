// The search page. Looks up one query as a uid, a channel ID, a message ID and a `client_msg_no`.

import type { ChannelSummary, LocateResult, LocatedMessage, TimelineResponse, UserSummary } from "../../../api-types";
import { get, useLoad } from "../api";
import { t } from "../i18n";
import type { Page } from "../model";
import type { PageProps } from "../route";
import { Card, ChannelLink, Heading, Loaded, MessageLink, Note, Paged, Table } from "../ui";
import { ChannelTable } from "./channels";
import { UserTable } from "./users";

const RESULTS_MAX = 10;

/** Finds messages in storage and in the timeline. Rejected and non-persistent messages exist only in the timeline. */
async function findMessages(q: string) {
  const isId = /^\d+$/.test(q) && BigInt(q) > 0n && BigInt(q) < 2n ** 63n;
  const [located, ...timelines] = await Promise.all([
    get<LocateResult>("/message/locate", { id: q }),
    ...(isId ? ["message_id", "client_msg_no"] : ["client_msg_no"]).map((name) =>
      get<TimelineResponse>("/timeline", { [name]: q }),
    ),
  ]);
  const found = new Map<string, LocatedMessage | undefined>(
    located.items.map((location) => [location.message_idstr, location]),
  );
  for (const { message_idstr: id } of timelines.flatMap((timeline) => timeline.steps))
    if (id) found.set(id, found.get(id));
  return { found: [...found], complete: located.complete };
}

/** Finds users by uid prefix. A user who has only connected, or tried to, exists only in the timeline. */
async function findUsers(q: string): Promise<UserSummary[]> {
  const [{ items }, { steps }] = await Promise.all([
    get<Page<UserSummary>>("/users", { prefix: q, limit: RESULTS_MAX }),
    get<TimelineResponse>("/timeline", { uid: q, limit: 1 }),
  ]);
  return steps.length && items[0]?.uid !== q ? [{ uid: q, devices: [] }, ...items] : items;
}

function Results({ q }: { q: string }) {
  return (
    <>
      <Card title={t("Messages")}>
        <Loaded from={useLoad(() => findMessages(q), [q])}>
          {({ found, complete }) => (
            <>
              <Table
                rows={found}
                columns={[
                  [t("Message ID"), ([id]) => <MessageLink id={id} />],
                  [
                    t("Channel"),
                    ([, location]) => (location ? <ChannelLink channel={location} /> : t("not found in any channel")),
                  ],
                  [t("Seq"), ([, location]) => location?.message_seq, "right"],
                ]}
              />
              {!complete && (
                <Note>
                  {t("The search limit was reached, so results may be incomplete. Search by message ID instead.")}
                </Note>
              )}
            </>
          )}
        </Loaded>
      </Card>
      <Card title={t("Users")}>
        <Loaded from={useLoad(() => findUsers(q), [q])}>{(users) => <UserTable users={users} />}</Loaded>
      </Card>
      <Card title={t("Channels")}>
        <Paged<ChannelSummary> path="/channels" query={{ prefix: q, limit: RESULTS_MAX }}>
          {(items) => <ChannelTable channels={items} />}
        </Paged>
      </Card>
    </>
  );
}

export function Search({ query: { q } }: PageProps) {
  if (q)
    return (
      <>
        <Heading title={t("Results for {0}", q)} />
        <Results q={q} />
      </>
    );
  return (
    <>
      <Heading title={t("Troubleshoot message delivery")} />
      <Card title={t("Find out why a user did not receive a message")}>
        <ol>
          <li>{t("Search for a UID, channel, message ID or client_msg_no. Press / to focus the search field.")}</li>
          <li>{t("Open the message. In a conversation, click its sequence number.")}</li>
          <li>{t("Enter the recipient's UID to see the delivery status and the timeline.")}</li>
        </ol>
      </Card>
    </>
  );
}
