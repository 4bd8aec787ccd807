// Entry point of the chat page: shows the login form, then the chat.

import { type VNode, render } from "preact";
import type { Chat } from "./chat";
import { onLanguageChange, t } from "./i18n";
import { loadServerSettings } from "./server";
import { Login } from "./view/Login";
import { openPopup, takePopupLogin } from "./view/popup";
import { Renewal } from "./view/Renewal";
import { Room } from "./view/Room";
import { Sidebar } from "./view/Sidebar";
import "./view/style.css";

const root = document.getElementById("app")!;

/** Shows a view, and returns the function that renders it again. */
function show(view: () => VNode) {
  const update = () => render(view(), root);
  onLanguageChange(update);
  update();
  return update;
}

function showChat(chat: Chat) {
  const openWindowAs = (uid: string) => chat.run(() => openPopup({ uid, to: chat.uid }));
  document.title = `${chat.uid} · WuKongIM`;
  chat.onChange = show(() => (
    <div class="page">
      <Renewal chat={chat} />
      <main class="chat">
        <Sidebar chat={chat} />
        {chat.current && (
          <Room key={chat.current} chat={chat} conversation={chat.current} onOpenWindow={openWindowAs} />
        )}
      </main>
    </div>
  ));
}

loadServerSettings().then(
  (server) => {
    const popupLogin = takePopupLogin();
    show(() => <Login server={server} popupLogin={popupLogin} onLogin={showChat} />);
  },
  () => show(() => <p role="alert">{t("The server is not responding. Start it and reload this page.")}</p>),
);
