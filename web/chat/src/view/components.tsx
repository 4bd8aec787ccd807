// Small components shared by the views.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { person } from "../channels";
import type { Chat } from "../chat";
import type { Channel, Conversation } from "../../../client/src";
import { isChinese, switchLanguage, t } from "../i18n";
import { IMAGE_RETRIES_MAX, IMAGE_RETRY_DELAY_MS } from "../limits";

export const DATE_TIME_FORMAT = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

/** The properties of each part of the open conversation. */
export interface Props {
  chat: Chat;
  conversation: Conversation;
}

/** Returns the validation attributes for an input that takes a uid. */
export const uidRule = () => ({
  pattern: "[^@#& ]+",
  title: t("A name must not contain spaces, @, # or &"),
  maxLength: 64,
});
/** Returns the validation attributes for an input that takes a uid, a #group or a ##room. */
export const channelRule = () => ({ ...uidRule(), pattern: `#{0,2}${uidRule().pattern}` });

export function LanguageButton() {
  return (
    <button type="button" class="link language" lang={isChinese ? "en" : "zh-CN"} onClick={switchLanguage}>
      {isChinese ? "English" : "中文"}
    </button>
  );
}

const ICONS = {
  attach: "M19 12l-7 7a5 5 0 01-7-7l8-8a3.3 3.3 0 015 5l-8 8a1.7 1.7 0 01-2.5-2.5L14 8",
  back: "M15 5l-7 7 7 7",
  check: "M5 13l4 4L19 7",
  close: "M6 6l12 12M18 6L6 18",
  dots: "M5 12h1M11.5 12h1M18 12h1",
  file: "M6 3h8l5 5v13H6zM14 3v5h5",
  group: "M9 11a3.5 3.5 0 100-7 3.5 3.5 0 000 7M2 20c0-7 14-7 14 0M16 4c4 1 4 6 0 7M19 15c2 1 3 3 3 5",
  image: "M4 5h16v14H4zM4 16l5-5 6 8M13 16l3-3 4 4M15.5 9h.01",
  more: "M12 5v1M12 11.5v1M12 18v1",
  newGroup: "M9 11a3.5 3.5 0 100-7 3.5 3.5 0 000 7M2 20c0-7 14-7 14 0M19 7v6M16 10h6",
  pin: "M8 4h8M10 4v6l-4 5h12l-4-5V4M12 15v6",
  plus: "M12 5v14M5 12h14",
  quiet: "M4 9v6h4l5 4V5L8 9zM17 10l4 4M21 10l-4 4",
  search: "M11 18a7 7 0 100-14 7 7 0 000 14M16 16l5 5",
  send: "M12 19V5M6 11l6-6 6 6",
};

type IconName = keyof typeof ICONS;

export const Icon = ({ name }: { name: IconName }) => (
  <svg viewBox="0 0 24 24" aria-hidden="true">
    <path d={ICONS[name]} />
  </svg>
);

export function StatusIcon({ icon, label }: { icon: IconName; label: string }) {
  return (
    <svg class="status" viewBox="0 0 24 24" role="img">
      <title>{label}</title>
      <path d={ICONS[icon]} />
    </svg>
  );
}

export function IconButton(props: {
  icon: IconName;
  label: string;
  expanded?: boolean;
  onClick?: (event: MouseEvent) => void;
}) {
  const { icon, label, expanded, onClick } = props;
  return (
    <button
      type={onClick ? "button" : "submit"}
      class={`icon ${icon}`}
      aria-label={label}
      aria-expanded={expanded}
      title={label}
      onClick={onClick}
    >
      <Icon name={icon} />
    </button>
  );
}

/** An image that is requested again after a failure. A link fails for some seconds during a failover. */
export function Picture({ url, alt }: { url: string; alt: string }) {
  const [retries, setRetries] = useState(0);
  const retry = () => retries < IMAGE_RETRIES_MAX && setTimeout(() => setRetries(retries + 1), IMAGE_RETRY_DELAY_MS);
  return <img key={retries} src={url} alt={alt} loading="lazy" onError={retry} />;
}

export function Avatar({ chat, channel }: { chat: Chat; channel: Channel }) {
  const hue = [...channel.id].reduce((sum, character) => (sum * 37 + character.charCodeAt(0)) % 360, 0);
  const url = chat.profile(channel)?.avatar ?? "";
  return (
    <span class="avatar" style={{ "--hue": String(hue) }} aria-hidden="true">
      {[...chat.title(channel)][0]?.toUpperCase()}
      {chat.isAttachment(url) && <Picture key={url} url={url} alt="" />}
    </span>
  );
}

/** Also shows the uid, because users choose their own names. */
export function UserRow({ chat, uid, children }: { chat: Chat; uid: string; children?: ComponentChildren }) {
  const name = chat.profile(person(uid))?.name || uid;
  return (
    <li class="row">
      <Avatar chat={chat} channel={person(uid)} />
      <span class="summary">
        <bdi>{name}</bdi>
        {name !== uid && <small>{uid}</small>}
      </span>
      {children}
    </li>
  );
}

/** A form with one input for the name of a conversation, and a submit button. */
export function NameForm(props: { label: string; action: string; onName: (name: string) => void }) {
  function submit(event: SubmitEvent) {
    event.preventDefault();
    const form = event.target as HTMLFormElement;
    props.onName(String(new FormData(form).get("value")));
    form.reset();
  }
  return (
    <form class="name-form" onSubmit={submit}>
      <input
        name="value"
        aria-label={props.label}
        placeholder={props.label}
        autocomplete="off"
        autocapitalize="none"
        required
        {...channelRule()}
      />
      <IconButton icon="plus" label={props.action} />
    </form>
  );
}

export function ErrorBanner({ chat }: { chat: Chat }) {
  if (chat.status !== "online") {
    return (
      <p class="error" role="alert">
        {t("Connection lost. Your messages will be sent after reconnecting.")} {chat.error}
        {chat.status === "offline" && <button onClick={() => chat.run(() => chat.connect())}>{t("Reconnect")}</button>}
      </p>
    );
  }
  if (!chat.error) return null;
  return (
    <p class="error" role="alert">
      {chat.error}
      <IconButton icon="close" label={t("Dismiss")} onClick={() => chat.run(() => (chat.error = ""))} />
    </p>
  );
}
