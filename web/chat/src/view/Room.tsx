// The open conversation: header, notices, message list and composer.

import { useRef, useState } from "preact/hooks";
import { GROUP, type Message, Role } from "../../../client/src";
import { isRoom, nameOf } from "../channels";
import { t } from "../i18n";
import { LogEntry, isEditable } from "./Bubble";
import { Avatar, IconButton, type Props } from "./components";
import { Composer, Editor } from "./Composer";
import { GroupDetails } from "./Groups";
import { openPopup } from "./popup";
import { Readers } from "./Readers";
import { SettingsPanel } from "./SettingsPanel";

/** Returns why the user cannot write to the conversation, or an empty string. */
function describeReadOnly({ chat, conversation }: Props) {
  const group = chat.profile(conversation)?.group;
  if (group?.disbanded) return t("This group was disbanded.");
  if (group?.post === "admins" && group.role === Role.member) return t("Only admins can send messages");
  return !conversation.isGroup && chat.profiles.blocked.includes(conversation.id)
    ? t("You have blocked this user.")
    : "";
}

export function Room(props: Props) {
  const { chat, conversation } = props;
  const { messages, hasOlder } = conversation;
  const typing = [...chat.typists(conversation).keys()].map((uid) => chat.userName(uid));
  const readOnly = describeReadOnly(props);
  const log = useRef<HTMLDivElement>(null);
  const [editing, setEditing] = useState<Message>();
  const [readersSeq, setReadersSeq] = useState<number>();
  function onDrop(event: DragEvent) {
    for (const file of event.dataTransfer?.files ?? []) {
      event.preventDefault();
      if (!readOnly) chat.run(() => chat.sendFile(conversation, file));
    }
  }
  return (
    <section
      class="room"
      aria-label={chat.title(conversation)}
      onDragOver={(event) => event.preventDefault()}
      onDrop={onDrop}
    >
      <Header {...props} />
      <Notices {...props} />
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
          {messages.map((message, n) => (
            <LogEntry
              // A load of the history replaces the message objects. It must not close an open menu.
              // Imported messages can share a `clientMsgNo`, so it only identifies those that have no seq yet.
              key={message.seq || message.clientMsgNo}
              {...props}
              message={message}
              showsSender={conversation.isGroup && message.from !== messages[n - 1]?.from}
              onEdit={() => setEditing(message)}
              onShowReaders={() => setReadersSeq(message.seq)}
            />
          ))}
        </div>
      </div>
      <small class="typing" role="status">
        {typing.length > 0 && t(typing.length > 1 ? "{0} are typing…" : "{0} is typing…", typing.join(", "))}
      </small>
      {readOnly && <p class="composer empty">{readOnly}</p>}
      {!readOnly && !editing && (
        <Composer
          {...props}
          onSend={() => log.current?.scrollTo(0, 0)}
          onEditLast={() => setEditing(messages.findLast((message) => isEditable(props, message)))}
        />
      )}
      {editing && <Editor key={editing} {...props} message={editing} onClose={() => setEditing(undefined)} />}
      {readersSeq && <Readers {...props} seq={readersSeq} onClose={() => setReadersSeq(undefined)} />}
    </section>
  );
}

function Header({ chat, conversation }: Props) {
  const [name, profile] = [chat.title(conversation), chat.profile(conversation)];
  // Without an identity provider, one person usually tries the page as several users.
  const isDemo = !chat.server.provider;
  const notes = [
    !conversation.isGroup && name !== conversation.id && conversation.id,
    profile?.online && t("online"),
    profile?.group && t("Members: {0}", profile.group.member_count),
    isDemo && t("Logged in as {0}", chat.uid),
    isRoom(conversation) ? t("Open to all users") : isDemo && chat.sync.receiptsDisabled && t("Read receipts are off"),
  ];
  const hasSettings = chat.api.url !== "" && conversation.isAccessible;
  const hasMembers =
    hasSettings && conversation.type === GROUP && chat.features.includes("groups") && !profile?.group?.disbanded;
  const [showsGroup, setShowsGroup] = useState(false);
  const [isExpanded, setExpanded] = useState(false);
  return (
    <>
      <header>
        <IconButton
          icon="back"
          label={t("All conversations")}
          onClick={() => chat.run(() => (chat.current = undefined))}
        />
        <Avatar chat={chat} channel={conversation} />
        <div class="summary">
          <h1>{name}</h1>
          <small>{notes.filter(Boolean).join(" · ")}</small>
        </div>
        {!conversation.isGroup && isDemo && (
          <button class="open-window" onClick={() => chat.run(() => openPopup({ uid: conversation.id, to: chat.uid }))}>
            {t("Open {0}'s window", name)}
          </button>
        )}
        {hasMembers && <IconButton icon="group" label={t("Group details")} onClick={() => setShowsGroup(true)} />}
        {hasSettings && (
          <IconButton
            icon="more"
            label={t("Conversation settings")}
            expanded={isExpanded}
            onClick={() => setExpanded(!isExpanded)}
          />
        )}
      </header>
      {hasMembers && showsGroup && (
        <GroupDetails chat={chat} conversation={conversation} onClose={() => setShowsGroup(false)} />
      )}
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
    if (chat.features.includes("groups")) return notice(t("You are not a member of this group."));
    const text = "You are not a member of this group. Open the public room #{0} instead, or let a backend add you:";
    return notice(t(text, nameOf(conversation)), addMemberCommand(props));
  }
  if (chat.api.url) return null;
  return notice(t("The client API is off, so history, edits, recall and receipts are unavailable. See --client-api."));
}
