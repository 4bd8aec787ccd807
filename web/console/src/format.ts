// Formatting of numbers, times and codes. A missing value is shown as a dash, never as zero.

import { locale, t } from "./i18n";
import { type Channel, SYSTEM, participants } from "./model";

export type Format = (value: number | null | undefined) => string;

const orDash =
  (format: (value: number) => string): Format =>
  (value) =>
    value == null ? "–" : format(value);

export const number = orDash((n) => n.toLocaleString(locale, { maximumFractionDigits: n < 1 ? 2 : n < 100 ? 1 : 0 }));
export const millis = orDash((ms) => (ms < 1000 ? `${number(ms)} ms` : `${number(ms / 1000)} s`));
export const bytes = orDash((n) => {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(n, 1)) / 3));
  return `${number(n / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
});

/** Formats a Unix time in milliseconds. The date is omitted if it is today. */
export function time(ms: number, fractionalSecondDigits?: 3): string {
  const at = new Date(ms);
  const clock = at.toLocaleTimeString(locale, {
    hour: "2-digit",
    minute: "2-digit",
    second: "2-digit",
    fractionalSecondDigits,
  });
  return at.toDateString() === new Date().toDateString()
    ? clock
    : `${at.toLocaleDateString(locale, { dateStyle: "medium" })} ${clock}`;
}

export const yesNo = (yes: boolean) => (yes ? t("yes") : t("no"));
export const userName = (uid: string) => (uid && uid !== SYSTEM ? uid : t("System"));
export const deviceName = (flag: number) => ["App", "Web", "PC"][flag] ?? t("Device {0}", flag);
export const levelName = (level: number) => (level ? t("master") : t("slave"));

export function channelName(channel: Channel): string {
  const [id, commands] = channel.channel_id.split(/(____cmd)$/);
  const name = participants(channel)?.map(userName).join(" ↔ ") ?? id;
  return commands ? t("{0} (commands)", name) : name;
}

const TYPES = [
  t("Person"),
  t("Group"),
  t("Customer service"),
  t("Community"),
  t("Topic"),
  t("Info"),
  t("Data"),
  t("Temporary"),
  t("Live"),
  t("Visitors"),
  t("Agent"),
  t("Agent group"),
];
export const typeName = (type: number) => TYPES[type - 1] ?? t("Type {0}", type);

const REASONS: Record<number, string> = {
  3: t("the sender is not a member"),
  4: t("the sender is on the deny list"),
  5: t("the channel does not exist"),
  11: t("sending is not allowed"),
  13: t("the sender is not on the allow list"),
  15: t("server error or overload"),
  19: t("the channel is banned"),
  22: t("rate limit exceeded"),
  24: t("the channel is disbanded"),
  25: t("sending is banned"),
};
/** Describes a reason code. Falls back to `name`, the code's name in the protocol, if `REASONS` has no entry. */
export const reasonText = (code: number, name: string) => `${REASONS[code] ?? name} (${code})`;
