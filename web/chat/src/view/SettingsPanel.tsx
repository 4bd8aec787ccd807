// The user's settings of the open conversation.

import { type Settings, isMuted } from "../../../client/src";
import { t } from "../i18n";
import { DATE_TIME_FORMAT, type Props } from "./components";

const NOTIFY_LEVELS = [
  ["all", "All messages"],
  ["mentions", "Mentions only"],
  ["none", "Do not disturb"],
] as const;
const MUTE_HOURS = [1, 8, 24];

const describeMute = (settings: Settings) =>
  isMuted(settings) ? t("Muted until {0}", DATE_TIME_FORMAT.format(settings.mute_until * 1000)) : "";

/** Returns the reason why a conversation is quiet, or an empty string. */
export function describeQuiet(settings: Settings) {
  if (settings.notify === "none") return t("Do not disturb");
  return describeMute(settings) || (settings.notify === "mentions" ? t("Mentions only") : "");
}

export function SettingsPanel({ chat, conversation }: Props) {
  const settings = chat.settings.of(conversation);
  const change = (fields: Partial<Settings>) => chat.run(() => chat.settings.change(conversation, fields));
  const isBlocked = chat.profiles.blocked.includes(conversation.id);
  function remove() {
    if (confirm(t("Delete this conversation on all your devices?")))
      chat.run(() => chat.deleteConversation(conversation));
  }
  return (
    <section class="settings" aria-label={t("Conversation settings")}>
      <div class="choices">
        <button aria-pressed={settings.pinned} onClick={() => change({ pinned: !settings.pinned })}>
          {t("Pin")}
        </button>
        <button onClick={remove}>{t("Delete conversation")}</button>
        {!conversation.isGroup && chat.features.includes("blocking") && (
          <button onClick={() => chat.run(() => chat.profiles.setBlocked(conversation.id, !isBlocked))}>
            {isBlocked ? t("Unblock") : t("Block")}
          </button>
        )}
      </div>
      <div class="choices" role="group" aria-label={t("Notifications")}>
        {NOTIFY_LEVELS.map(([notify, label]) => (
          <button aria-pressed={settings.notify === notify} onClick={() => change({ notify })}>
            {t(label)}
          </button>
        ))}
      </div>
      <div class="choices">
        <button aria-pressed={!isMuted(settings)} onClick={() => change({ mute_until: 0 })}>
          {t("Not muted")}
        </button>
        {MUTE_HOURS.map((hours) => (
          <button onClick={() => change({ mute_until: Math.floor(Date.now() / 1000) + hours * 3600 })}>
            {t("Mute for {0} h", hours)}
          </button>
        ))}
        <small role="status">{describeMute(settings)}</small>
      </div>
    </section>
  );
}
