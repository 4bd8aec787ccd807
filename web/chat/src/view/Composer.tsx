// The forms that send a new message and edit a sent one.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Message } from "../../../client/src";
import { t } from "../i18n";
import { TEXT_MAX } from "../limits";
import { TEXT, image, payloadOf, text } from "../payload";
import { IconButton, type Props } from "./components";

export function Composer({ chat, conversation, hidden, onSend }: Props & { hidden: boolean; onSend: () => void }) {
  const field = useRef<HTMLInputElement>(null);
  const picker = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => field.current!.focus(), [hidden]);

  function takeText() {
    const content = field.current!.value.trim();
    field.current!.value = "";
    onSend();
    return content;
  }
  function sendText(event: SubmitEvent) {
    event.preventDefault();
    const content = takeText();
    if (content) chat.run(() => chat.send(conversation, text(content)));
  }
  async function sendImage(file?: File) {
    if (!file) return;
    picker.current!.value = "";
    const payload = await image(file);
    onSend();
    chat.run(() => chat.send(conversation, payload));
  }

  return (
    <form class="composer" hidden={hidden} onSubmit={sendText}>
      <input
        ref={picker}
        type="file"
        accept="image/*"
        hidden
        onChange={() => chat.run(() => sendImage(picker.current!.files?.[0]))}
      />
      <IconButton icon="image" label={t("Send image")} onClick={() => picker.current!.click()} />
      <input
        ref={field}
        aria-label={t("Message")}
        placeholder={t("Message")}
        autocomplete="off"
        maxLength={TEXT_MAX}
        onInput={() => chat.typing(conversation)}
        onPaste={(event) => chat.run(() => sendImage(event.clipboardData?.files[0]))}
      />
      <IconButton icon="send" label={t("Send")} />
    </form>
  );
}

export function Editor({ chat, conversation, message, onClose }: Props & { message: Message; onClose: () => void }) {
  const field = useRef<HTMLInputElement>(null);
  // This copy keeps the version that the user started from, so that the server can detect a concurrent edit.
  const original = useRef({ ...message }).current;
  const payload = payloadOf(original);
  const originalText = payload.type === TEXT ? payload.content : "";
  const [busy, setBusy] = useState(false);
  useLayoutEffect(() => {
    field.current!.value = originalText;
    field.current!.focus();
  }, []);

  async function save() {
    const content = field.current!.value.trim();
    if (busy || !content) return;
    if (content === originalText) return onClose();
    chat.error = "";
    setBusy(true);
    try {
      await chat.sync.edit(conversation, original, text(content));
      // The user may have moved on to another message.
      if (field.current) onClose();
    } finally {
      Object.assign(
        original,
        conversation.messages.find(({ id }) => id === original.id),
      );
      setBusy(false);
    }
  }
  function submit(event: SubmitEvent) {
    event.preventDefault();
    chat.run(save);
  }

  return (
    <form
      class="composer editor"
      onSubmit={submit}
      onKeyDown={({ key, isComposing }) => key === "Escape" && !isComposing && onClose()}
    >
      <IconButton icon="close" label={t("Cancel")} onClick={onClose} />
      <label>
        <small>{t("Edit message")}</small>
        <input ref={field} autocomplete="off" maxLength={TEXT_MAX} readOnly={busy} required />
      </label>
      <IconButton icon="check" label={t("Save")} />
    </form>
  );
}
