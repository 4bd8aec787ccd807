// Asks for a new JWT before the current one expires, if the page has no identity provider.

import { useEffect, useState } from "preact/hooks";
import { jwtClaims } from "../../../client/src";
import { t } from "../i18n";
import { RENEWAL_CHECK_INTERVAL_MS, RENEWAL_LEAD_MS } from "../limits";
import type { Props } from "./components";

export function Renewal({ chat }: Pick<Props, "chat">) {
  const [now, setNow] = useState(Date.now);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), RENEWAL_CHECK_INTERVAL_MS);
    return () => clearInterval(timer);
  }, []);
  const expiry = jwtClaims(chat.token.value)?.exp;
  if (typeof expiry !== "number" || now < expiry * 1000 - RENEWAL_LEAD_MS) return null;
  return (
    <form
      class="error notice"
      aria-label={t("Renew")}
      onSubmit={(event) => {
        event.preventDefault();
        const token = String(new FormData(event.currentTarget).get("token"));
        event.currentTarget.reset();
        chat.run(() => chat.renew(token));
      }}
    >
      <span role="status">{t("Enter a new JWT to stay logged in.")}</span>
      <input name="token" type="password" autocomplete="off" aria-label={t("New JWT")} required />
      <button>{t("Renew")}</button>
    </form>
  );
}
