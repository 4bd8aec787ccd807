// Small components shared by the views.

import type { Chat } from "../chat";
import type { Conversation } from "../../../client/src";
import { isChinese, switchLanguage, t } from "../i18n";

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
  back: "M15 5l-7 7 7 7",
  check: "M5 13l4 4L19 7",
  close: "M6 6l12 12M18 6L6 18",
  image: "M4 5h16v14H4zM4 16l5-5 6 8M13 16l3-3 4 4M15.5 9h.01",
  more: "M12 5v1M12 11.5v1M12 18v1",
  pin: "M8 4h8M10 4v6l-4 5h12l-4-5V4M12 15v6",
  plus: "M12 5v14M5 12h14",
  quiet: "M4 9v6h4l5 4V5L8 9zM17 10l4 4M21 10l-4 4",
  send: "M12 19V5M6 11l6-6 6 6",
};

type IconName = keyof typeof ICONS;

export function StatusIcon({ icon, label }: { icon: IconName; label: string }) {
  return (
    <svg class="status" viewBox="0 0 24 24" role="img">
      <title>{label}</title>
      <path d={ICONS[icon]} />
    </svg>
  );
}

export function IconButton(props: { icon: IconName; label: string; expanded?: boolean; onClick?: () => void }) {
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
      <svg viewBox="0 0 24 24" aria-hidden="true">
        <path d={ICONS[icon]} />
      </svg>
    </button>
  );
}

export function Avatar({ name }: { name: string }) {
  const hue = [...name].reduce((sum, character) => (sum * 37 + character.charCodeAt(0)) % 360, 0);
  return (
    <span class="avatar" style={{ "--hue": String(hue) }} aria-hidden="true">
      {[...name][0]?.toUpperCase()}
    </span>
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
