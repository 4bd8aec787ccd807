// One message, with its status and its actions.

import { useEffect, useRef } from "preact/hooks";
import { type Message, mentions } from "../../../client/src";
import { person } from "../channels";
import { describeReason } from "../errors";
import { t } from "../i18n";
import { RECALLED, TEXT, noticeText, payloadOf, summarize } from "../payload";
import { Avatar, DATE_TIME_FORMAT, type Props } from "./components";
import { Content, Quote } from "./Content";
import { Menu, type MenuItem } from "./Menu";
import { Reactions } from "./Reactions";

const TIME_FORMAT = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });

interface BubbleProps extends Props {
  message: Message;
  showsSender: boolean;
  onEdit: () => void;
  onShowReaders: () => void;
}

/** A notice is a centered line. Any other message is a bubble. */
export function LogEntry(props: BubbleProps) {
  const notice = noticeText(props.message, (uid) => props.chat.userName(uid));
  return notice === undefined ? (
    <Bubble {...props} />
  ) : (
    <p class="group-notice" dir="auto">
      {notice}
    </p>
  );
}

function Bubble(props: BubbleProps) {
  const { chat, conversation, message } = props;
  const { from, seq, timestamp, stream, version } = message;
  const isOwn = from === chat.uid;
  const hasContent = payloadOf(message).type !== RECALLED;
  const time = new Date(timestamp * 1000);
  const isToday = time.toDateString() === new Date().toDateString();
  const emojis = chat.server.reactions;
  const canReact = emojis.length > 0 && hasContent && seq !== undefined && conversation.reactionCursor !== "";
  const totals = conversation.reactions.get(seq ?? 0);
  const article = useRef<HTMLElement>(null);
  const highlight = chat.highlight?.message === message && chat.highlight;
  useEffect(() => {
    if (!highlight) return;
    article.current!.focus();
    article.current!.scrollIntoView({ block: "center" });
  }, [highlight]);
  function react(emoji: string) {
    // The clicked button may disappear, which would lose the keyboard focus.
    if (!emoji) article.current!.querySelector<HTMLElement>(".dots")?.focus();
    chat.run(() => chat.sync.react(conversation, message, emoji));
  }
  const toggle = (emoji: string): MenuItem =>
    canReact && [emoji, () => react(emoji === totals?.own_reaction ? "" : emoji), "emoji"];
  const classes = [isOwn ? "own" : conversation.isGroup && "member", mentions(message, chat.uid) && "mentioned"];
  return (
    <article
      ref={article}
      class={classes.filter(Boolean).join(" ")}
      tabIndex={highlight ? -1 : undefined}
      aria-label={t("From {0}", chat.userName(from))}
      aria-busy={stream === "open"}
    >
      {props.showsSender && !isOwn && (
        <small class="sender" title={from}>
          <Avatar chat={chat} channel={person(from)} />
          <bdi>{chat.userName(from)}</bdi>
        </small>
      )}
      <Quote {...props} />
      <Content {...props} />
      <small>
        {canReact && <Reactions emojis={emojis} totals={totals} onReact={react} />}
        <span>{(isToday ? TIME_FORMAT : DATE_TIME_FORMAT).format(time)}</span>
        {hasContent && version > 0 && <span>{t("edited")}</span>}
        {hasContent && message.isIncomplete && <span>{t("incomplete")}</span>}
        {hasContent && isOwn && <DeliveryStatus {...props} />}
        {hasContent && seq && <Menu label={t("Message actions")} items={[...emojis.map(toggle), ...actions(props)]} />}
      </small>
    </article>
  );
}

const isChangeable = ({ chat, conversation }: Props, { from, id }: Message) =>
  from === chat.uid && !!id && !!conversation.cursor;

export const isEditable = (props: Props, message: Message) =>
  isChangeable(props, message) && payloadOf(message).type === TEXT && !message.stream;

function actions(props: BubbleProps): MenuItem[] {
  const { chat, conversation, message, onEdit } = props;
  const copy = () => chat.run(() => navigator.clipboard.writeText(summarize(message)));
  function recall() {
    if (confirm(t("Recall this message for all users?"))) chat.run(() => chat.sync.recall(conversation, message));
  }
  return [
    [t("Reply"), () => chat.run(() => (chat.draft(conversation).replyTo = message))],
    isSecureContext && payloadOf(message).type === TEXT && [t("Copy text"), copy],
    isEditable(props, message) && [t("Edit"), onEdit],
    isChangeable(props, message) && [t("Recall"), recall, "danger"],
  ];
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
