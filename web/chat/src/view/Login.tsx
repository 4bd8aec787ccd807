// The login form. A window opened with "Open bob's window" skips it, unless the server requires user tokens.

import { ReasonCode } from "easyjssdk";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { Backend } from "../backend";
import { Chat } from "../chat";
import { parseChannelName } from "../conversation";
import type { ServerSettings } from "../server";
import { CHANNEL_RULE, UID_RULE } from "./components";
import type { PopupLogin } from "./popup";

interface Props {
  server: ServerSettings;
  /** Set if another window of this page opened this one. */
  popupLogin?: PopupLogin;
  onLogin: (chat: Chat, managerToken: string) => void;
}

function loginErrorMessage(server: ServerSettings, uid: string, code?: ReasonCode) {
  if (code === ReasonCode.AuthFail) {
    return `Invalid token for ${uid}. Register a token with POST /user/token and "device_flag": 1.`;
  }
  if (code !== undefined) return `The server rejected the login of ${uid}: ${ReasonCode[code] ?? code}.`;
  return `Cannot connect to ${server.wsUrl}. If the server is running and sets allowedOrigins, add ${location.origin}.`;
}

export function Login({ server, popupLogin, onLogin }: Props) {
  const [error, setError] = useState("");
  const [busy, setBusy] = useState(false);
  const tokenInput = useRef<HTMLInputElement>(null);
  const autoLogin = server.requiresToken ? undefined : popupLogin;
  // The query string only fills in the form and never logs in. popup.ts explains why.
  const query = new URLSearchParams(location.search);

  // The SDK requires a token even if the server does not.
  async function logIn({ uid, to, token = "any", managerToken = "" }: Record<string, string>) {
    const chat = new Chat(server.wsUrl, uid, token, new Backend(server.apiUrl, managerToken, uid));
    setBusy(true);
    try {
      await chat.connect();
    } catch (failure) {
      setBusy(false);
      return setError(loginErrorMessage(server, uid, Object(failure).code));
    }
    history.replaceState(null, "", `?${new URLSearchParams({ uid, to })}`);
    chat.run(() => chat.startConversation(parseChannelName(to)));
    onLogin(chat, managerToken);
  }

  function submit(event: SubmitEvent) {
    event.preventDefault();
    logIn(Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Record<string, string>);
  }

  useLayoutEffect(() => {
    if (autoLogin) logIn({ ...autoLogin });
    else if (popupLogin) tokenInput.current?.focus();
  }, []);

  if (autoLogin && !error) {
    return (
      <main class="login">
        <p role="status">Logging in as {autoLogin.uid}…</p>
      </main>
    );
  }
  return (
    <main class="login">
      <form onSubmit={submit}>
        <span class="logo" />
        <h1>WuKongIM chat</h1>
        <p>
          {popupLogin && server.requiresToken
            ? `This server requires tokens. Enter ${popupLogin.uid}'s token to continue.`
            : "Log in as one user, then open a second window to chat as another."}
        </p>
        <label>
          User ID
          <input
            name="uid"
            defaultValue={query.get("uid") ?? "alice"}
            autocapitalize="none"
            autofocus={!popupLogin}
            required
            {...UID_RULE}
          />
        </label>
        <label>
          Chat with (user ID or #group)
          <input name="to" defaultValue={query.get("to") ?? "bob"} autocapitalize="none" required {...CHANNEL_RULE} />
        </label>
        {server.requiresToken && (
          <label>
            Token
            <input ref={tokenInput} name="token" type="password" autocomplete="off" required />
          </label>
        )}
        {server.requiresManagerToken && (
          <label>
            Manager token
            <input name="managerToken" type="password" defaultValue={popupLogin?.managerToken} autocomplete="off" />
            <small>Needed only for history, new groups and streaming. It is not saved.</small>
          </label>
        )}
        {error && (
          <p class="error" role="alert">
            {error}
          </p>
        )}
        <button class="primary" disabled={busy}>
          Start chatting
        </button>
      </form>
    </main>
  );
}
