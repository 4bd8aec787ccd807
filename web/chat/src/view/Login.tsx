// The login form. A stored login skips it. So does "Open bob's window", unless the server requires user tokens.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { ReasonCode } from "wukongimjssdk";
import { errorCode, jwtClaims } from "../../../client/src";
import { Chat } from "../chat";
import { describeError, describeReason } from "../errors";
import { t } from "../i18n";
import type { ServerSettings } from "../server";
import { type Session, clearSession, loadSession } from "../session";
import { LanguageButton, channelRule, uidRule } from "./components";
import type { PopupLogin } from "./popup";

interface Props {
  server: ServerSettings;
  /** Set if another window of this page opened this one. */
  popupLogin?: PopupLogin;
  onLogin: (chat: Chat) => void;
}

async function loginErrorMessage({ server, uid, api, token, error }: Chat, code: string | number) {
  if (typeof code === "string") {
    if (server.provider && error) return error;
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

/** The client API requires a token even if the server does not check it. */
const ANY_TOKEN = "any";

/** The query string only fills in the form and never logs in. popup.ts explains why. */
const queryValue = (name: string) => new URLSearchParams(location.search).get(name);

async function connect(server: ServerSettings, session: Session, to: string | null) {
  const chat = new Chat(server, session);
  if (to) chat.openByName(to);
  await chat.connect().catch(async (failure) => {
    chat.close();
    if (errorCode(failure) === ReasonCode.authFail) clearSession(session.uid);
    throw new Error(await loginErrorMessage(chat, errorCode(failure)));
  });
  return chat;
}

async function findSession({ server, popupLogin }: Props) {
  if (server.provider) return server.provider.resume(loadSession());
  if (!popupLogin) return loadSession();
  // A new window starts with a copy of its opener's storage.
  sessionStorage.clear();
  return server.requiresToken ? undefined : { uid: popupLogin.uid, token: ANY_TOKEN };
}

export function Login(props: Props) {
  const { server, onLogin } = props;
  const [error, setError] = useState("");
  const [state, setState] = useState<"resuming" | "idle" | "busy">("resuming");
  const finish = (attempt: Promise<Chat | void>) =>
    attempt.catch(({ message }) => setError(message)).then((chat) => (chat ? onLogin(chat) : setState("idle")));

  useLayoutEffect(() => {
    finish(findSession(props).then((session) => session && connect(server, session, queryValue("to"))));
  }, []);

  function submit(event: SubmitEvent) {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Record<string, string>;
    const { uid, to, token = ANY_TOKEN, stay } = fields;
    setState("busy");
    finish(server.provider?.signIn() ?? connect(server, { uid, token, isShared: !!stay }, to));
  }

  return (
    <main class="login">
      {state === "resuming" ? (
        <p role="status">{t("Logging in…")}</p>
      ) : (
        <form class="fields" onSubmit={submit}>
          <span class="logo" />
          <h1>{t("WuKongIM chat")}</h1>
          {!server.provider && <Fields {...props} />}
          {error && (
            <p class="error" role="alert">
              {error}
            </p>
          )}
          <button class="primary" disabled={state === "busy"}>
            {server.provider ? t("Sign in") : t("Start chatting")}
          </button>
          <LanguageButton />
        </form>
      )}
    </main>
  );
}

function Fields({ server, popupLogin }: Props) {
  const [uidInput, tokenInput] = [useRef<HTMLInputElement>(null), useRef<HTMLInputElement>(null)];
  useLayoutEffect(() => (popupLogin ? tokenInput : uidInput).current?.focus(), []);
  function fillInUid() {
    const uid = server.uidClaim && jwtClaims(tokenInput.current!.value)?.[server.uidClaim];
    if (uid) uidInput.current!.value = String(uid);
  }
  return (
    <>
      <p>
        {popupLogin && server.requiresToken
          ? t("This server requires tokens. Enter {0}'s token to continue.", popupLogin.uid)
          : t("Log in as one user, then open a second window to chat as another.")}
      </p>
      <label>
        {t("User ID")}
        <input
          ref={uidInput}
          name="uid"
          defaultValue={queryValue("uid") ?? "alice"}
          autocapitalize="none"
          required
          {...uidRule()}
        />
      </label>
      <label>
        {t("Chat with (user, #group or ##room)")}
        <input name="to" defaultValue={queryValue("to") ?? "bob"} autocapitalize="none" {...channelRule()} />
      </label>
      {server.requiresToken && (
        <label>
          {server.uidClaim ? t("JWT or token") : t("Token")}
          <input ref={tokenInput} name="token" type="password" autocomplete="off" required onInput={fillInUid} />
        </label>
      )}
      <label class="check">
        <input type="checkbox" name="stay" />
        {t("Stay logged in on this device")}
      </label>
    </>
  );
}
