// The message details page: content, timeline, and the delivery status for one recipient.

import type {
  LocateResult,
  LocatedMessage,
  Membership,
  Message,
  MessagePage,
  TimelineResponse,
} from "../../../api-types";
import { REFRESH_MS, get, post, useLoad } from "../api";
import { Bubble, decodePayload } from "../history";
import { yesNo } from "../format";
import { t } from "../i18n";
import { SYSTEM, channelKey, participants, unrestrictedQuery } from "../model";
import { MessageActions } from "../moderation";
import { type PageProps, go } from "../route";
import { TimelineTable } from "../timeline";
import { Banner, Card, ChannelLink, Heading, InlineForm, Loaded, Note, Properties } from "../ui";
import { type DeliveryInfo, diagnose, diagnoseUnstored, offlineNotification } from "../diagnosis";
import { Connections, Devices } from "./users";

interface MessageLookup {
  id: string;
  location?: LocatedMessage;
  message?: Message;
}

async function readMessage(location: LocatedMessage, login_uid: string): Promise<Message | undefined> {
  const request = { ...channelKey(location), login_uid, message_seqs: [location.message_seq] };
  return (await post<MessagePage>("/messages", request)).messages[0];
}

async function lookUpMessage(id: string): Promise<MessageLookup> {
  const location = (await get<LocateResult>("/message/locate", { id })).items.find(
    (location) => location.message_idstr === id,
  );
  return { id, location, message: location && (await readMessage(location, unrestrictedQuery(location).login_uid)) };
}

async function loadDeliveryInfo({ id, location, message }: MessageLookup, uid: string): Promise<DeliveryInfo> {
  const timeline = await get<TimelineResponse>("/timeline", { message_id: id, uid });
  if (!uid || !location || participants(location)?.includes(uid) === false) return { uid, timeline, message };
  // A command's recipients are the members of its parent channel.
  const channel = { ...channelKey(location), channel_id: location.channel_id.replace(/____cmd$/, "") };
  const [membership, seen] = await Promise.all([
    get<Membership>("/user/membership", { ...channel, uid }),
    readMessage(location, uid),
  ]);
  // Read the message again, because it may have expired or been deleted since the page was opened.
  const current = seen ?? (await readMessage(location, unrestrictedQuery(location).login_uid));
  return { uid, timeline, message: current, membership, visible: !!seen, isParticipant: !!participants(location) };
}

function Content({ location, message }: MessageLookup) {
  if (!location || !message)
    return <Note>{t("No stored message has this ID. It was rejected, sent without persistence, or deleted.")}</Note>;
  return (
    <>
      <Bubble message={message} />
      <Properties
        items={[
          [t("Channel"), <ChannelLink channel={location} />],
          [t("Client message no."), message.client_msg_no],
        ]}
      />
      <details>
        <summary>{t("Payload")}</summary>
        <pre tabIndex={0}>{decodePayload(message.payload)}</pre>
      </details>
    </>
  );
}

function RecipientStatus({ delivery, location }: { delivery: DeliveryInfo; location?: LocatedMessage }) {
  const { uid, membership } = delivery;
  if (!uid) return <Note>{t("Enter a UID to see the delivery status for that user.")}</Note>;
  const properties: [string, string][] = [];
  if (membership && location && !participants(location)) {
    properties.push(
      [t("Member"), yesNo(membership.subscriber)],
      [t("Deny list"), yesNo(membership.blacklisted)],
      [t("Allow list"), yesNo(membership.whitelisted)],
    );
  }
  if (membership?.position) properties.push([t("Read up to"), `#${membership.position.read_seq}`]);
  if (membership?.position?.deleted_to)
    properties.push([t("Conversation deleted up to"), `#${membership.position.deleted_to}`]);
  return <Properties items={[...properties, [t("Offline notification"), offlineNotification(delivery)]]} />;
}

function DeliveryDetails({ found, uid }: { found: MessageLookup; uid: string }) {
  const loading = useLoad(() => loadDeliveryInfo(found, uid), [found.id, uid], REFRESH_MS);
  const delivery = loading.data;
  const diagnosis =
    delivery && ((!found.location && diagnoseUnstored(delivery.timeline)) || (uid && diagnose(delivery)));
  return (
    <>
      {diagnosis && (
        <Banner tone={diagnosis[0]}>
          <b>{diagnosis[1]}</b>
        </Banner>
      )}
      <div class="columns">
        <Card title={t("Message")}>
          <Content {...found} />
        </Card>
        <Card
          title={t("Recipient")}
          tools={
            <InlineForm
              label={t("Recipient UID")}
              button={t("Diagnose")}
              value={uid}
              onSubmit={(uid) => go("message", { id: found.id, uid })}
            />
          }
        >
          {delivery && <RecipientStatus delivery={delivery} location={found.location} />}
        </Card>
      </div>
      <Card title={t("Timeline")}>
        <Loaded from={loading}>{({ timeline }) => <TimelineTable timeline={timeline} />}</Loaded>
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

export function MessagePage({ query: { id = "", uid } }: PageProps) {
  const defaultRecipient = ({ location, message }: MessageLookup) =>
    location && message && participants(location)?.findLast((uid) => uid !== (message.from_uid || SYSTEM));
  const lookup = useLoad(() => lookUpMessage(id), [id]);
  const { location, message } = lookup.data ?? {};
  return (
    <>
      <Heading title={t("Message {0}", id)}>
        {location && message && <MessageActions channel={location} message={message} reload={lookup.reload} />}
      </Heading>
      <Loaded from={lookup}>
        {(found) => <DeliveryDetails found={found} uid={uid ?? defaultRecipient(found) ?? ""} />}
      </Loaded>
    </>
  );
}
