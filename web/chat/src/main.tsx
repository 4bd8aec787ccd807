import { render } from "preact";
import type { Chat } from "./chat";
import { findServer } from "./server";
import { Login } from "./view/Login";
import { Room } from "./view/Room";
import { Sidebar } from "./view/Sidebar";
import "./view/style.css";

const root = document.getElementById("app")!;

function show(chat: Chat) {
  document.title = `${chat.uid} · WuKongIM chat`;
  document.addEventListener("visibilitychange", () => chat.run(() => chat.markRead()));
  chat.onChange = () =>
    render(
      <main class="chat">
        <Sidebar chat={chat} />
        {chat.current && <Room key={chat.current} chat={chat} conversation={chat.current} />}
      </main>,
      root,
    );
  chat.onChange();
}

findServer().then(
  (server) => render(<Login server={server} onLogin={show} />, root),
  () => render(<p role="alert">The server does not answer. Start it, and load this page again.</p>, root),
);
