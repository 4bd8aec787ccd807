// Entry point of the chat page: shows the login form, then the chat.

import { type VNode, render } from "preact";
import "../../theme.css";
import type { Chat } from "./chat";
import { onLanguageChange, t } from "./i18n";
import { loadServerSettings } from "./server";
import { App } from "./view/App";
import { Login } from "./view/Login";
import { takePopupLogin } from "./view/popup";
import "./view/style.css";
import "./view/room.css";

const root = document.getElementById("app")!;

/** Shows a view, and returns the function that renders it again. */
function show(view: () => VNode) {
  const update = () => render(view(), root);
  onLanguageChange(update);
  update();
  return update;
}

function showChat(chat: Chat) {
  chat.onChange = show(() => <App chat={chat} />);
  chat.start();
}

loadServerSettings().then(
  (server) => {
    const popupLogin = takePopupLogin();
    show(() => <Login server={server} popupLogin={popupLogin} onLogin={showChat} />);
  },
  () => show(() => <p role="alert">{t("The server is not responding. Start it and reload this page.")}</p>),
);
