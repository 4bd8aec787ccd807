// Small components shared by the views.

import type { Chat } from "../chat";
import type { Conversation } from "../conversation";
import { isChinese, switchLanguage, t } from "../i18n";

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
  plus: "M12 5v14M5 12h14",
  send: "M12 19V5M6 11l6-6 6 6",
};

export function IconButton(props: { icon: keyof typeof ICONS; label: string; onClick?: () => void }) {
  const { icon, label, onClick } = props;
  return (
    <button
      type={onClick ? "button" : "submit"}
      class={`icon ${icon}`}
      aria-label={label}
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
