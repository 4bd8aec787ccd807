// Entry point of the chat page: shows the login form, then the chat.

import { render } from "preact";
import type { Chat } from "./chat";
import { loadServerSettings } from "./server";
import { Login } from "./view/Login";
import { openPopup, takePopupLogin } from "./view/popup";
import { Room } from "./view/Room";
import { Sidebar } from "./view/Sidebar";
import "./view/style.css";

const root = document.getElementById("app")!;

function showChat(chat: Chat, managerToken: string) {
  const openWindowAs = (uid: string) => chat.run(() => openPopup({ uid, to: chat.uid, managerToken }));
  document.title = `${chat.uid} · WuKongIM chat`;
  document.addEventListener("visibilitychange", () => chat.run(() => chat.markRead()));
  chat.onChange = () =>
    render(
      <main class="chat">
        <Sidebar chat={chat} />
        {chat.current && (
          <Room key={chat.current} chat={chat} conversation={chat.current} onOpenWindow={openWindowAs} />
        )}
      </main>,
      root,
    );
  chat.onChange();
}

loadServerSettings().then(
  (server) => render(<Login server={server} popupLogin={takePopupLogin()} onLogin={showChat} />, root),
  () => render(<p role="alert">The server is not responding. Start it and reload this page.</p>, root),
);
