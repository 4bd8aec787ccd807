// The sign-in form.

import { useState } from "preact/hooks";
import { type ApiError, signIn } from "../api";
import { t } from "../i18n";
import { Card, Note } from "../ui";

/** Error messages by HTTP status. */
const ERRORS: Record<number, string> = {
  400: t("Invalid username or password."),
  429: t("Too many failed attempts. Try again in a minute."),
};

export function Login({ onDone }: { onDone(): void }) {
  const [error, setError] = useState<ApiError>();
  function submit(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    signIn(form.get("username") as string, form.get("password") as string).then(onDone, setError);
  }
  return (
    <Card title={t("Sign in to WuKongIM")}>
      <form onSubmit={submit}>
        <label>
          {t("Username")}
          <input name="username" autocomplete="username" autocapitalize="off" required />
        </label>
        <label>
          {t("Password")}
          <input name="password" type="password" autocomplete="current-password" required />
        </label>
        {error && (
          <div class="banner bad" role="alert">
            {ERRORS[error.status] ?? error.message}
          </div>
        )}
        <button type="submit">{t("Sign in")}</button>
      </form>
      <Note>{t("There is no default password. Use an account from auth.users, or managerUID and managerToken.")}</Note>
    </Card>
  );
}
