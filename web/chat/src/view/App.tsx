// The layout of the chat, its keyboard shortcuts, and the title and URL of the window.

import { useEffect, useLayoutEffect } from "preact/hooks";
import { nameOf } from "../channels";
import type { Chat } from "../chat";
import { t } from "../i18n";
import { ErrorBanner } from "./components";
import { Renewal } from "./Renewal";
import { Room } from "./Room";
import { describeQuiet } from "./SettingsPanel";
import { Sidebar } from "./Sidebar";

function onShortcut(chat: Chat, event: KeyboardEvent) {
  if (document.querySelector("dialog[open]")) return;
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (event.altKey && step) {
    event.preventDefault();
    const next = chat.conversations[chat.conversations.indexOf(chat.current!) + step];
    if (next) chat.run(() => chat.open(next));
  } else if ((event.ctrlKey || event.metaKey) && event.key === "k" && chat.server.hasSearch) {
    event.preventDefault();
    document.querySelector<HTMLElement>("button.search")?.click();
  }
}

export function App({ chat }: { chat: Chat }) {
  const { uid, current } = chat;
  const name = chat.userName(uid);
  const audible = chat.conversations.filter((each) => !describeQuiet(chat.settings.of(each)));
  const unread = audible.reduce((sum, each) => sum + each.unread, 0);
  useLayoutEffect(() => addEventListener("keydown", (event) => onShortcut(chat, event)), []);
  useLayoutEffect(() => {
    history.replaceState(null, "", `?${new URLSearchParams({ uid, to: current ? nameOf(current) : "" })}`);
  }, [current]);
  useEffect(() => {
    document.title = `${unread ? `(${unread}) ` : ""}${name} · WuKongIM`;
    navigator.setAppBadge?.(unread).catch(() => {});
    chat.push.closeRead().catch(() => {});
  }, [unread, name, current?.displayedSeq]);
  return (
    <div class="page">
      {!chat.token.isRenewable && <Renewal chat={chat} />}
      <ErrorBanner chat={chat} />
      <main class="chat">
        <Sidebar chat={chat} />
        {current ? (
          <Room key={current} chat={chat} conversation={current} />
        ) : (
          <p class="empty welcome">{t("Select a conversation, or start a new one.")}</p>
        )}
      </main>
    </div>
  );
}
