// The sidebar: the current user, the connection status and the list of conversations.

import type { Conversation } from "../../../client/src";
import { nameOf, parseChannelName } from "../channels";
import type { Chat } from "../chat";
import { t } from "../i18n";
import { RECALLED, TEXT, payloadOf } from "../payload";
import { Avatar, LanguageButton, NameForm, StatusIcon } from "./components";
import { describeQuiet } from "./SettingsPanel";

function preview({ messages }: Conversation) {
  if (messages.length === 0) return t("No messages yet");
  const payload = payloadOf(messages.at(-1)!);
  if (payload.type === RECALLED) return t("Message recalled");
  return payload.type === TEXT ? payload.content.slice(0, 80) : t("Image");
}

export function Sidebar({ chat }: { chat: Chat }) {
  const isPinned = (conversation: Conversation) => chat.settings.of(conversation).pinned;
  const quiet = (conversation: Conversation) => describeQuiet(chat.settings.of(conversation));
  return (
    <nav class="sidebar" aria-label={t("Conversations")}>
      <header>
        <Avatar name={chat.uid} />
        <div class="summary">
          <h1>{chat.uid}</h1>
          <small class={`connection ${chat.status}`}>{t(chat.status)}</small>
        </div>
        <a href="./">{t("Log out")}</a>
      </header>
      <NameForm
        label={t("User, #group or ##room")}
        action={t("Open conversation")}
        onName={(name) => chat.run(() => chat.open(chat.conversation(parseChannelName(name))))}
      />
      <ul>
        {chat.conversations.map((conversation) => (
          <li key={conversation}>
            <button
              aria-current={conversation === chat.current}
              onClick={() => chat.run(() => chat.open(conversation))}
            >
              <Avatar name={nameOf(conversation)} />
              <span class="summary">
                <strong>{nameOf(conversation)}</strong>
                <small>{preview(conversation)}</small>
              </span>
              {isPinned(conversation) && <StatusIcon icon="pin" label={t("Pinned")} />}
              {quiet(conversation) && <StatusIcon icon="quiet" label={quiet(conversation)} />}
              {conversation.unread > 0 && (
                <span
                  class={quiet(conversation) ? "badge quiet" : "badge"}
                  role="img"
                  aria-label={t("{0} unread", conversation.unread)}
                >
                  {conversation.unread}
                </span>
              )}
            </button>
          </li>
        ))}
      </ul>
      <LanguageButton />
    </nav>
  );
}
