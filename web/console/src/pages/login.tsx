import { useState } from "preact/hooks";
import { type Refused, signIn } from "../api";
import { t } from "../i18n";
import { Card, Note } from "../ui";

const REFUSALS: Record<number, string> = {
  400: t("The name or the password is wrong."),
  429: t("Too many wrong passwords. Wait a minute."),
};

export function Login({ onDone }: { onDone(): void }) {
  const [error, setError] = useState<Refused>();
  function submit(event: SubmitEvent) {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    signIn(form.get("username") as string, form.get("password") as string).then(onDone, setError);
  }
  return (
    <Card title={t("Sign in to WuKongIM")}>
      <form onSubmit={submit}>
        <label>
          {t("Name")}
          <input name="username" autocomplete="username" autocapitalize="off" required />
        </label>
        <label>
          {t("Password")}
          <input name="password" type="password" autocomplete="current-password" required />
        </label>
        {error && (
          <div class="banner bad" role="alert">
            {REFUSALS[error.status] ?? error.message}
          </div>
        )}
        <button type="submit">{t("Sign in")}</button>
      </form>
      <Note>
        {t(
          "There is no default password. Use an account of the setting auth.users, or managerUID with the managerToken.",
        )}
      </Note>
    </Card>
  );
}
