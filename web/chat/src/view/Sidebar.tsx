// The sidebar: the current user, the connection status and the list of conversations.

import { useState } from "preact/hooks";
import type { Message } from "../../../client/src";
import { person } from "../channels";
import type { Chat } from "../chat";
import { t } from "../i18n";
import { summarize } from "../payload";
import { Avatar, IconButton, LanguageButton, NameForm, type Props, StatusIcon } from "./components";
import { NewGroup } from "./Groups";
import { Menu } from "./Menu";
import { Profile } from "./Profile";
import { Search } from "./Search";
import { describeQuiet } from "./SettingsPanel";

const DIALOGS = { NewGroup, Profile, Search };

function Entry({ chat, conversation }: Props) {
  const { messages, unread, isMentioned } = conversation;
  const settings = chat.settings.of(conversation);
  const quiet = describeQuiet(settings);
  const preview = (message: Message) => summarize(message, (uid) => chat.userName(uid)).slice(0, 80);
  return (
    <button
      class="row"
      aria-current={conversation === chat.current}
      onClick={() => chat.run(() => chat.open(conversation))}
    >
      <Avatar chat={chat} channel={conversation} />
      <span class="summary">
        <strong>{chat.title(conversation)}</strong>
        <small>{messages.length > 0 ? preview(messages.at(-1)!) : t("No messages yet")}</small>
      </span>
      {settings.pinned && <StatusIcon icon="pin" label={t("Pinned")} />}
      {quiet && <StatusIcon icon="quiet" label={quiet} />}
      {isMentioned && (
        <span class="badge" role="img" aria-label={t("You were mentioned")}>
          @
        </span>
      )}
      {unread > 0 && (
        <span class={quiet ? "badge quiet" : "badge"} role="img" aria-label={t("{0} unread", unread)}>
          {unread}
        </span>
      )}
    </button>
  );
}

export function Sidebar({ chat }: { chat: Chat }) {
  const { push } = chat;
  const [dialog, setDialog] = useState<keyof typeof DIALOGS>();
  const OpenDialog = dialog && DIALOGS[dialog];
  return (
    <>
      <nav class="sidebar" aria-label={t("Conversations")}>
        <header>
          <Avatar chat={chat} channel={person(chat.uid)} />
          <div class="summary">
            <h1>{chat.userName(chat.uid)}</h1>
            <small class={`connection ${chat.status}`}>{t(chat.status)}</small>
          </div>
          {chat.server.hasSearch && (
            <IconButton icon="search" label={t("Search messages")} onClick={() => setDialog("Search")} />
          )}
          {chat.features.includes("groups") && (
            <IconButton icon="newGroup" label={t("New group")} onClick={() => setDialog("NewGroup")} />
          )}
          <Menu
            label={t("Account")}
            items={[
              [t("Profile"), () => setDialog("Profile")],
              push.isEnabled && [t("Turn off notifications"), () => chat.run(() => push.disable())],
              [t("Log out"), () => chat.run(() => chat.logOut())],
            ]}
          />
        </header>
        <NameForm
          label={t("User, #group or ##room")}
          action={t("Open conversation")}
          onName={(name) => chat.openByName(name)}
        />
        <ul>
          {chat.conversations.map((conversation) => (
            <li key={conversation}>
              <Entry chat={chat} conversation={conversation} />
            </li>
          ))}
        </ul>
        <footer>
          <LanguageButton />
          {push.key && !push.isEnabled && (
            <button onClick={() => chat.run(() => push.enable())}>{t("Turn on notifications")}</button>
          )}
        </footer>
      </nav>
      {OpenDialog && <OpenDialog chat={chat} onClose={() => setDialog(undefined)} />}
    </>
  );
}
