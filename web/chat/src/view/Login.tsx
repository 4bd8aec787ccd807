import { ReasonCode } from "easyjssdk";
import { useState } from "preact/hooks";
import { Backend } from "../backend";
import { Chat } from "../chat";
import { parseChannelName } from "../conversation";
import type { ServerSettings } from "../server";
import { CHANNEL_RULE, UID_RULE } from "./components";

function loginErrorMessage(server: ServerSettings, uid: string, code?: ReasonCode) {
  if (code === ReasonCode.AuthFail) {
    return `The server does not take this token for ${uid}. Register one with POST /user/token and "device_flag": 1.`;
  }
  if (code !== undefined) return `The server refuses ${uid}: ${ReasonCode[code] ?? code}.`;
  return `There is no connection to ${server.wsUrl}. If the server runs and has allowedOrigins, add ${location.origin}.`;
}

export function Login({ server, onLogin }: { server: ServerSettings; onLogin: (chat: Chat) => void }) {
  const [error, setError] = useState("");
  const [busy, setBusy] = useState(false);
  // A link only fills in the form. If it logged in, any site could have messages marked as read, or groups joined.
  const query = new URLSearchParams(location.search);

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    const fields = Object.fromEntries(new FormData(event.target as HTMLFormElement)) as Record<string, string>;
    // The SDK wants a token even if the server does not.
    const { uid, to, token = "any", managerToken = "" } = fields;
    const chat = new Chat(server.wsUrl, uid, token, new Backend(server.apiUrl, managerToken, uid));
    setBusy(true);
    try {
      await chat.connect();
    } catch (error) {
      setBusy(false);
      return setError(loginErrorMessage(server, uid, Object(error).code));
    }
    history.replaceState(null, "", `?${new URLSearchParams({ uid, to })}`);
    chat.run(() => chat.startConversation(parseChannelName(to)));
    onLogin(chat);
  }

  return (
    <main class="login">
      <form onSubmit={submit}>
        <span class="logo" />
        <h1>WuKongIM chat</h1>
        <p>Be one person here, and another in a second window.</p>
        <label>
          Your name
          <input
            name="uid"
            defaultValue={query.get("uid") ?? "alice"}
            autocapitalize="none"
            autofocus
            required
            {...UID_RULE}
          />
        </label>
        <label>
          Write to a person or a #group
          <input name="to" defaultValue={query.get("to") ?? "bob"} autocapitalize="none" required {...CHANNEL_RULE} />
        </label>
        {server.requiresToken && (
          <label>
            Your token
            <input name="token" type="password" autocomplete="off" required />
          </label>
        )}
        {server.requiresManagerToken && (
          <label>
            Manager token
            <input name="managerToken" type="password" autocomplete="off" />
            <small>Only for history, new groups and streams. It is not kept.</small>
          </label>
        )}
        {error && (
          <p class="problem" role="alert">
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
