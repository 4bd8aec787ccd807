// One message, with its status and its actions.

import type { Message } from "../conversation";
import { t } from "../i18n";
import { RECALLED, TEXT } from "../payload";
import type { Props } from "./components";

const TIME_FORMAT = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const DATE_TIME_FORMAT = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

interface BubbleProps extends Props {
  message: Message;
  onEdit: () => void;
  onShowReaders: () => void;
}

export function Bubble(props: BubbleProps) {
  const { from, timestamp, stream, version, payload } = props.message;
  const isOwn = from === props.chat.uid;
  const hasContent = payload.type !== RECALLED;
  const time = new Date(timestamp * 1000);
  const isToday = time.toDateString() === new Date().toDateString();
  return (
    <article class={isOwn ? "own" : ""} aria-label={t("From {0}", from)} aria-busy={stream === "open"}>
      {props.conversation.isGroup && !isOwn && <small>{from}</small>}
      <Content {...props.message} />
      <small>
        {hasContent && isOwn && <Actions {...props} />}
        <span>{(isToday ? TIME_FORMAT : DATE_TIME_FORMAT).format(time)}</span>
        {hasContent && version > 0 && <span>{t("edited")}</span>}
        {hasContent && isOwn && <DeliveryStatus {...props} />}
      </small>
    </article>
  );
}

function Content({ payload, from }: Message) {
  if (payload.type === RECALLED) return <p class="recalled">{t("Message recalled")}</p>;
  if (payload.type === TEXT) return <p dir="auto">{payload.content}</p>;
  if (payload.url.startsWith("data:image/")) return <img src={payload.url} alt={t("Sent by {0}", from)} />;
  // Do not load external images: the request would reveal the user's IP address to the sender.
  return <p>{t("External image: {0}", payload.url)}</p>;
}

function Actions({ chat, conversation, message, onEdit }: BubbleProps) {
  if (!message.id || !conversation.cursor) return null;
  function recall() {
    if (confirm(t("Recall this message for all users?"))) chat.run(() => chat.sync.recall(conversation, message));
  }
  return (
    <>
      {message.payload.type === TEXT && !message.stream && (
        <button class="link" onClick={onEdit}>
          {t("Edit")}
        </button>
      )}
      <button class="link" onClick={recall}>
        {t("Recall")}
      </button>
    </>
  );
}

function DeliveryStatus({ chat, conversation, message, onShowReaders }: BubbleProps) {
  if (message.seq) {
    const { isGroup, hasMoreReaders } = conversation;
    const count = conversation.countReaders(message.seq);
    if (count === 0 && !hasMoreReaders) return <span>✓ {t("Stored")}</span>;
    if (!isGroup) return <span class="read">✓✓ {t("Read")}</span>;
    return (
      <button class="link read" onClick={onShowReaders}>
        {count === 0 ? `✓ ${t("Readers")}` : `✓✓ ${t("Read by {0}", hasMoreReaders ? `${count}+` : count)}`}
      </button>
    );
  }
  if (!message.failure) return <span>{t("Sending…")}</span>;
  return (
    <span>
      {t("Not confirmed: {0}", message.failure)}{" "}
      <button onClick={() => chat.run(() => chat.deliver(conversation, message))}>{t("Retry")}</button>
    </span>
  );
}
