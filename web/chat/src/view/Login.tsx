// The login form. A window opened with "Open bob's window" skips it, unless the server requires user tokens.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { ReasonCode } from "wukongimjssdk";
import { errorCode, jwtClaims } from "../../../client/src";
import { parseChannelName } from "../channels";
import { Chat } from "../chat";
import { describeError, describeReason } from "../errors";
import { t } from "../i18n";
import type { ServerSettings } from "../server";
import { LanguageButton, channelRule, uidRule } from "./components";
import type { PopupLogin } from "./popup";

interface Props {
  server: ServerSettings;
  /** Set if another window of this page opened this one. */
  popupLogin?: PopupLogin;
  onLogin: (chat: Chat) => void;
}

async function loginErrorMessage({ server, uid, api, token }: Chat, code: string | number) {
  if (typeof code === "string") {
    return t(
      "Cannot connect to {0}. If the server is running and sets allowedOrigins, add {1}.",
      server.wsUrl,
      location.origin,
    );
  }
  const rejected = t("The server rejected the login of {0}: {1}.", uid, describeReason(code));
  if (code !== ReasonCode.authFail) return rejected;
  if (!server.uidClaim || !jwtClaims(token.value)) {
    return t('Invalid token for {0}. Register a token with POST /user/token and "device_flag": 1.', uid);
  }
  // Only the client API says why a JWT is invalid.
  if (!api.url) return rejected;
  return api.settings("").then(
    () => rejected,
    (error) => describeError(error, api.url),
  );
}

export function Login({ server, popupLogin, onLogin }: Props) {
  const [error, setError] = useState("");
  const [busy, setBusy] = useState(false);
  const tokenInput = useRef<HTMLInputElement>(null);
  const autoLogin = server.requiresToken ? undefined : popupLogin;
  // The query string only fills in the form and never logs in. popup.ts explains why.
  const query = new URLSearchParams(location.search);

  // The client API requires a token even if the server does not check it.
  async function logIn({ uid, to, token = "any" }: Record<string, string>) {
    const chat = new Chat(server, uid, token);
    chat.run(() => chat.open(chat.conversation(parseChannelName(to))));
    setBusy(true);
    try {
      await chat.connect();
    } catch (failure) {
      chat.close();
      setError(await loginErrorMessage(chat, errorCode(failure)));
      return setBusy(false);
    }
    history.replaceState(null, "", `?${new URLSearchParams({ uid, to })}`);
    onLogin(chat);
  }

  function submit(event: SubmitEvent) {
    event.preventDefault();
    logIn(Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Record<string, string>);
  }

  function fillInUid() {
    const { value, form } = tokenInput.current!;
    const uid = server.uidClaim && jwtClaims(value)?.[server.uidClaim];
    if (uid) form!.uid.value = uid;
  }

  useLayoutEffect(() => {
    if (autoLogin) logIn({ ...autoLogin });
    else if (popupLogin) tokenInput.current?.focus();
  }, []);

  if (autoLogin && !error) {
    return (
      <main class="login">
        <p role="status">{t("Logging in as {0}…", autoLogin.uid)}</p>
      </main>
    );
  }
  return (
    <main class="login">
      <form onSubmit={submit}>
        <span class="logo" />
        <h1>{t("WuKongIM chat")}</h1>
        <p>
          {popupLogin && server.requiresToken
            ? t("This server requires tokens. Enter {0}'s token to continue.", popupLogin.uid)
            : t("Log in as one user, then open a second window to chat as another.")}
        </p>
        <label>
          {t("User ID")}
          <input
            name="uid"
            defaultValue={query.get("uid") ?? "alice"}
            autocapitalize="none"
            autofocus={!popupLogin}
            required
            {...uidRule()}
          />
        </label>
        <label>
          {t("Chat with (user, #group or ##room)")}
          <input name="to" defaultValue={query.get("to") ?? "bob"} autocapitalize="none" required {...channelRule()} />
        </label>
        {server.requiresToken && (
          <label>
            {server.uidClaim ? t("JWT or token") : t("Token")}
            <input ref={tokenInput} name="token" type="password" autocomplete="off" required onInput={fillInUid} />
          </label>
        )}
        {error && (
          <p class="error" role="alert">
            {error}
          </p>
        )}
        <button class="primary" disabled={busy}>
          {t("Start chatting")}
        </button>
        <LanguageButton />
      </form>
    </main>
  );
}
