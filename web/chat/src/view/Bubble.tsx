// One message, with its status and its actions.

import { useRef, useState } from "preact/hooks";
import type { Message } from "../../../client/src";
import { describeReason } from "../errors";
import { t } from "../i18n";
import { RECALLED, TEXT, payloadOf } from "../payload";
import { DATE_TIME_FORMAT, type Props } from "./components";
import { Reactions } from "./Reactions";

const TIME_FORMAT = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });

interface BubbleProps extends Props {
  message: Message;
  onEdit: () => void;
  onShowReaders: () => void;
}

export function Bubble(props: BubbleProps) {
  const { chat, conversation, message } = props;
  const { from, seq, timestamp, stream, version } = message;
  const isOwn = from === chat.uid;
  const hasContent = payloadOf(message).type !== RECALLED;
  const time = new Date(timestamp * 1000);
  const isToday = time.toDateString() === new Date().toDateString();
  const emojis = chat.server.reactions;
  const canReact = emojis.length > 0 && hasContent && seq !== undefined && conversation.reactionCursor !== "";
  const [isChoosing, setChoosing] = useState(false);
  const reactButton = useRef<HTMLButtonElement>(null);
  function react(emoji: string) {
    // The clicked button may disappear, which would lose the keyboard focus.
    if (isChoosing || !emoji) reactButton.current?.focus();
    setChoosing(false);
    chat.run(() => chat.sync.react(conversation, message, emoji));
  }
  return (
    <article class={isOwn ? "own" : ""} aria-label={t("From {0}", from)} aria-busy={stream === "open"}>
      {conversation.isGroup && !isOwn && <small>{from}</small>}
      <Content {...message} />
      <small>
        {hasContent && isOwn && <Actions {...props} />}
        {canReact && (
          <button class="link" ref={reactButton} aria-expanded={isChoosing} onClick={() => setChoosing(!isChoosing)}>
            {t("React")}
          </button>
        )}
        <span>{(isToday ? TIME_FORMAT : DATE_TIME_FORMAT).format(time)}</span>
        {hasContent && version > 0 && <span>{t("edited")}</span>}
        {hasContent && isOwn && <DeliveryStatus {...props} />}
      </small>
      {canReact && (
        <Reactions emojis={emojis} totals={conversation.reactions.get(seq)} isChoosing={isChoosing} onReact={react} />
      )}
    </article>
  );
}

function Content(message: Message) {
  const payload = payloadOf(message);
  if (payload.type === RECALLED) return <p class="recalled">{t("Message recalled")}</p>;
  if (payload.type === TEXT) return <p dir="auto">{payload.content}</p>;
  if (payload.url.startsWith("data:image/")) return <img src={payload.url} alt={t("Sent by {0}", message.from)} />;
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
      {payloadOf(message).type === TEXT && !message.stream && (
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
      {t("Not confirmed: {0}", describeReason(message.failure))}{" "}
      <button onClick={() => chat.run(() => chat.resend(conversation, message))}>{t("Retry")}</button>
    </span>
  );
}
