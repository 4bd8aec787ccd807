// One message, and what became of it for one recipient.

import { LIVE_MS, get, post, useLoad } from "../api";
import { Bubble, decoded } from "../chat";
import { yesNo } from "../format";
import { t } from "../i18n";
import { type Located, type Membership, type Message, type Place, SYSTEM, named, pair, wholly } from "../model";
import { type Routed, go } from "../route";
import { type Trail, TrailTable } from "../trail";
import { Ask, Banner, Card, ChannelLink, Facts, Heading, Loaded, Note } from "../ui";
import { type Evidence, notAccepted, offlineNotice, verdict } from "../verdict";
import { Connections, Devices } from "./people";

interface Stored {
  id: string;
  place?: Place;
  message?: Message;
}

async function read(place: Place, login_uid: string): Promise<Message | undefined> {
  const request = { ...named(place), login_uid, message_seqs: [place.message_seq] };
  return (await post<{ messages: Message[] }>("/messages", request)).messages[0];
}

async function stored(id: string): Promise<Stored> {
  const place = (await get<Located>("/message/locate", { id })).items.find((place) => place.message_idstr === id);
  return { id, place, message: place && (await read(place, wholly(place).login_uid)) };
}

async function gather({ id, place, message }: Stored, uid: string): Promise<Evidence> {
  const trail = await get<Trail>("/timeline", { message_id: id, uid });
  if (!uid || !place || pair(place)?.includes(uid) === false) return { uid, trail, message };
  // Commands go to the members of the channel that they belong to.
  const channel = { ...named(place), channel_id: place.channel_id.replace(/____cmd$/, "") };
  const [membership, seen] = await Promise.all([
    get<Membership>("/user/membership", { ...channel, uid }),
    read(place, uid),
  ]);
  // It may have expired or been deleted since the page was opened.
  const now = seen ?? (await read(place, wholly(place).login_uid));
  return { uid, trail, message: now, membership, visible: !!seen, party: !!pair(place) };
}

function Content({ place, message }: Stored) {
  if (!place || !message)
    return <Note>{t("No stored message has this id. It was refused, not meant to be stored, or is gone.")}</Note>;
  return (
    <>
      <Bubble message={message} />
      <Facts
        of={[
          [t("Channel"), <ChannelLink channel={place} />],
          [t("Client number"), message.client_msg_no],
        ]}
      />
      <details>
        <summary>{t("Payload")}</summary>
        <pre tabIndex={0}>{decoded(message.payload)}</pre>
      </details>
    </>
  );
}

function Standing({ evidence, place }: { evidence: Evidence; place?: Place }) {
  const { uid, membership } = evidence;
  if (!uid) return <Note>{t("Name somebody to learn whether they got it, or why not.")}</Note>;
  const facts: [string, string][] = [];
  if (membership && place && !pair(place)) {
    facts.push(
      [t("Member"), yesNo(membership.subscriber)],
      [t("Deny list"), yesNo(membership.blacklisted)],
      [t("Allow list"), yesNo(membership.whitelisted)],
    );
  }
  if (membership?.position) facts.push([t("Read up to"), `#${membership.position.read_seq}`]);
  if (membership?.position?.deleted_to) facts.push([t("Chat deleted up to"), `#${membership.position.deleted_to}`]);
  return <Facts of={[...facts, [t("Offline notice"), offlineNotice(evidence)]]} />;
}

function Fate({ found, uid }: { found: Stored; uid: string }) {
  const loading = useLoad(() => gather(found, uid), [found.id, uid], LIVE_MS);
  const evidence = loading.data;
  const said = evidence && ((!found.place && notAccepted(evidence.trail)) || (uid && verdict(evidence)));
  return (
    <>
      {said && (
        <Banner tone={said[0]}>
          <b>{said[1]}</b>
        </Banner>
      )}
      <div class="columns">
        <Card title={t("Message")}>
          <Content {...found} />
        </Card>
        <Card
          title={t("Recipient")}
          tools={
            <Ask
              label={t("uid of the recipient")}
              button={t("Explain")}
              value={uid}
              onAsk={(uid) => go("message", { id: found.id, uid })}
            />
          }
        >
          {evidence && <Standing evidence={evidence} place={found.place} />}
        </Card>
      </div>
      <Card title={t("What happened")}>
        <Loaded from={loading}>{({ trail }) => <TrailTable trail={trail} />}</Loaded>
      </Card>
      {uid && (
        <div class="columns">
          <Devices uid={uid} />
          <Connections uid={uid} />
        </div>
      )}
    </>
  );
}

export function MessagePage({ query: { id = "", uid } }: Routed) {
  const other = ({ place, message }: Stored) =>
    place && message && pair(place)?.findLast((one) => one !== (message.from_uid || SYSTEM));
  return (
    <>
      <Heading title={t("Message {0}", id)} />
      <Loaded from={useLoad(() => stored(id), [id])}>
        {(found) => <Fate found={found} uid={uid ?? other(found) ?? ""} />}
      </Loaded>
    </>
  );
}
