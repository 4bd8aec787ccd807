// The open conversation: header, notices, message list and composer.

import { useRef, useState } from "preact/hooks";
import type { Message } from "../../../client/src";
import { isRoom, nameOf } from "../channels";
import { t } from "../i18n";
import { Bubble } from "./Bubble";
import { Avatar, IconButton, type Props } from "./components";
import { Composer, Editor } from "./Composer";
import { Readers } from "./Readers";
import { SettingsPanel } from "./SettingsPanel";

interface RoomProps extends Props {
  /** Opens a second window for the user `uid`. */
  onOpenWindow: (uid: string) => void;
}

export function Room(props: RoomProps) {
  const { chat, conversation } = props;
  const { messages, hasOlder } = conversation;
  const typing = [...chat.typists(conversation).keys()];
  const log = useRef<HTMLDivElement>(null);
  const [editing, setEditing] = useState<Message>();
  const [readersSeq, setReadersSeq] = useState<number>();
  return (
    <section class="room" aria-label={nameOf(conversation)}>
      <Header {...props} />
      <Notices {...props} />
      <ErrorBanner {...props} />
      <div class="log" role="log" aria-label={t("Messages")} tabIndex={0} ref={log}>
        <div>
          {hasOlder && (
            <button onClick={() => chat.run(() => chat.sync.loadOlder(conversation))}>
              {t("Load older messages")}
            </button>
          )}
          {messages.length === 0 && conversation.isAccessible && (
            <p class="empty">{t("No messages yet. Say hello!")}</p>
          )}
          {messages.map((message) => (
            <Bubble
              key={message}
              {...props}
              message={message}
              onEdit={() => setEditing(message)}
              onShowReaders={() => setReadersSeq(message.seq)}
            />
          ))}
        </div>
      </div>
      <small class="typing" role="status">
        {typing.length > 0 && t(typing.length > 1 ? "{0} are typing…" : "{0} is typing…", typing.join(", "))}
      </small>
      {/* The hidden composer keeps its draft during an edit. */}
      <Composer {...props} hidden={Boolean(editing)} onSend={() => log.current?.scrollTo(0, 0)} />
      {editing && <Editor key={editing} {...props} message={editing} onClose={() => setEditing(undefined)} />}
      {readersSeq && <Readers {...props} seq={readersSeq} onClose={() => setReadersSeq(undefined)} />}
    </section>
  );
}

function Header({ chat, conversation, onOpenWindow }: RoomProps) {
  const name = nameOf(conversation);
  const note = isRoom(conversation) ? t("Open to all users") : chat.sync.receiptsDisabled && t("Read receipts are off");
  const hasSettings = chat.api.url !== "" && conversation.isAccessible;
  const [isExpanded, setExpanded] = useState(false);
  return (
    <>
      <header>
        <IconButton
          icon="back"
          label={t("All conversations")}
          onClick={() => chat.run(() => (chat.current = undefined))}
        />
        <Avatar name={name} />
        <div class="summary">
          <h1>{name}</h1>
          <small>
            {t("Logged in as {0}", chat.uid)}
            {note && ` · ${note}`}
          </small>
        </div>
        {!conversation.isGroup && (
          <button class="open-window" onClick={() => onOpenWindow(name)}>
            {t("Open {0}'s window", name)}
          </button>
        )}
        {hasSettings && (
          <IconButton
            icon="more"
            label={t("Conversation settings")}
            expanded={isExpanded}
            onClick={() => setExpanded(!isExpanded)}
          />
        )}
      </header>
      {hasSettings && isExpanded && <SettingsPanel chat={chat} conversation={conversation} />}
    </>
  );
}

function addMemberCommand({ chat, conversation }: Props) {
  const body = JSON.stringify({
    channel_id: conversation.id,
    channel_type: conversation.type,
    subscribers: [chat.uid],
  });
  // The names can come from a link, so they must not end the shell's quotes.
  return `curl 127.0.0.1:5001/channel/subscriber_add -d '${body.replaceAll("'", "\\u0027")}'`;
}

/** Explains a missing feature that only the operator or a backend can provide. */
function Notices(props: Props) {
  const { chat, conversation } = props;
  const notice = (text: string, command?: string) => (
    <p class="error notice" role="status">
      <span>
        {text} {command && <code>{command}</code>}
      </span>
      {command && <button onClick={() => chat.run(() => chat.open(conversation))}>{t("Check again")}</button>}
    </p>
  );
  if (chat.status !== "online") return null;
  if (!conversation.isAccessible) {
    const text = "You are not a member of this group. Open the public room #{0} instead, or let a backend add you:";
    return notice(t(text, nameOf(conversation)), addMemberCommand(props));
  }
  if (chat.api.url) return null;
  return notice(t("The client API is off, so history, edits, recall and receipts are unavailable. See --client-api."));
}

function ErrorBanner({ chat }: Props) {
  if (chat.status !== "online") {
    return (
      <p class="error" role="alert">
        {t("Connection lost. Your messages will be sent after reconnecting.")} {chat.error}
        {chat.status === "offline" && <button onClick={() => chat.run(() => chat.connect())}>{t("Reconnect")}</button>}
      </p>
    );
  }
  if (!chat.error) return null;
  return (
    <p class="error" role="alert">
      {chat.error}
      <IconButton icon="close" label={t("Dismiss")} onClick={() => chat.run(() => (chat.error = ""))} />
    </p>
  );
}
