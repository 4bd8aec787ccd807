// One text, looked for as a uid, a channel, a message id and a client number at once.

import { get, useLoad } from "../api";
import { t } from "../i18n";
import type { ListedChannel, Located, Page, Place, User } from "../model";
import type { Routed } from "../route";
import type { Trail } from "../trail";
import { Card, ChannelLink, Heading, Loaded, MessageLink, Note, Paged, Table } from "../ui";
import { ChannelTable } from "./channels";
import { PeopleTable } from "./people";

const FOUND_ROWS = 10;

/** Only the trail knows of messages that were refused, or sent without being stored. */
async function messages(q: string) {
  const isId = /^\d+$/.test(q) && BigInt(q) > 0n && BigInt(q) < 2n ** 63n;
  const [located, ...trails] = await Promise.all([
    get<Located>("/message/locate", { id: q }),
    ...(isId ? ["message_id", "client_msg_no"] : ["client_msg_no"]).map((name) =>
      get<Trail>("/timeline", { [name]: q }),
    ),
  ]);
  const found = new Map<string, Place | undefined>(located.items.map((place) => [place.message_idstr, place]));
  for (const { message_idstr: id } of trails.flatMap((trail) => trail.steps)) if (id) found.set(id, found.get(id));
  return { found: [...found], complete: located.complete };
}

/** Nothing is stored of somebody who has only connected, or tried to. */
async function people(q: string): Promise<User[]> {
  const [{ items }, { steps }] = await Promise.all([
    get<Page<User>>("/users", { prefix: q, limit: FOUND_ROWS }),
    get<Trail>("/timeline", { uid: q, limit: 1 }),
  ]);
  return steps.length && items[0]?.uid !== q ? [{ uid: q, devices: [] }, ...items] : items;
}

function Results({ q }: { q: string }) {
  return (
    <>
      <Card title={t("Messages")}>
        <Loaded from={useLoad(() => messages(q), [q])}>
          {({ found, complete }) => (
            <>
              <Table
                rows={found}
                columns={[
                  [t("Message id"), ([id]) => <MessageLink id={id} />],
                  [
                    t("Channel"),
                    ([, place]) => (place ? <ChannelLink channel={place} /> : t("not found in a channel")),
                  ],
                  [t("Seq"), ([, place]) => place?.message_seq, "right"],
                ]}
              />
              {!complete && <Note>{t("The search stopped at its limit. Try the message id.")}</Note>}
            </>
          )}
        </Loaded>
      </Card>
      <Card title={t("People")}>
        <Loaded from={useLoad(() => people(q), [q])}>{(users) => <PeopleTable users={users} />}</Loaded>
      </Card>
      <Card title={t("Channels")}>
        <Paged<ListedChannel> path="/channels" query={{ prefix: q, limit: FOUND_ROWS }}>
          {(items) => <ChannelTable channels={items} />}
        </Paged>
      </Card>
    </>
  );
}

export function Search({ query: { q } }: Routed) {
  if (q)
    return (
      <>
        <Heading title={t("Results for {0}", q)} />
        <Results q={q} />
      </>
    );
  return (
    <>
      <Heading title={t("Why did this person not get this message?")} />
      <Card title={t("Begin with whatever you have")}>
        <ol>
          <li>
            {t("Type a uid, a channel, a message id or a client number into the field above. The key / leads there.")}
          </li>
          <li>{t("Open the message. In a chat, its number leads to it.")}</li>
          <li>{t("Name the recipient. You get the answer in one sentence, with every step below it.")}</li>
        </ol>
      </Card>
    </>
  );
}
