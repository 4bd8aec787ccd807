// The forms that send a new message and edit a sent one.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Message } from "../../../client/src";
import { t } from "../i18n";
import { TEXT_MAX } from "../limits";
import { TEXT, payloadOf, summarize } from "../payload";
import { IconButton, type Props } from "./components";
import { useMentions } from "./mentions";

/** A touch keyboard has no Shift+Enter, and covers half of the screen when a field gets the focus. */
const hasTouchKeyboard = () => matchMedia("(pointer: coarse)").matches;

/** Safari ends a composition before it reports the Enter key that has confirmed it, with this key code. */
const isComposing = (event: KeyboardEvent) => event.isComposing || event.keyCode === 229;

function submitOnEnter(event: KeyboardEvent) {
  if (event.key !== "Enter" || event.shiftKey || isComposing(event) || hasTouchKeyboard()) return;
  event.preventDefault();
  (event.target as HTMLTextAreaElement).form!.requestSubmit();
}

/** Shows the running uploads, and the message that the draft replies to. */
function DraftBars({ chat, conversation }: Props) {
  const draft = chat.draft(conversation);
  const uploads = [...chat.uploads].filter(({ to }) => to === conversation);
  return (
    <>
      {uploads.map(({ name, progress, controller }) => (
        <div key={controller} class="bar">
          <div class="summary">
            <small>{name}</small>
            <progress aria-label={name} value={progress} />
          </div>
          <IconButton icon="close" label={t("Cancel upload")} onClick={() => controller.abort()} />
        </div>
      ))}
      {draft.replyTo && (
        <div class="bar">
          <span class="quote summary">
            <b>{chat.userName(draft.replyTo.from)}</b>
            <span>{summarize(draft.replyTo)}</span>
          </span>
          <IconButton
            icon="close"
            label={t("Cancel reply")}
            onClick={() => chat.run(() => (draft.replyTo = undefined))}
          />
        </div>
      )}
    </>
  );
}

function FileButton({ hasBucket, onFiles }: { hasBucket: boolean; onFiles: (files: File[]) => void }) {
  const picker = useRef<HTMLInputElement>(null);
  function onChange() {
    onFiles([...picker.current!.files!]);
    picker.current!.value = "";
  }
  return (
    <>
      <input ref={picker} type="file" accept={hasBucket ? "" : "image/*"} multiple hidden onChange={onChange} />
      <IconButton
        icon={hasBucket ? "attach" : "image"}
        label={hasBucket ? t("Send file") : t("Send image")}
        onClick={() => picker.current!.click()}
      />
    </>
  );
}

export function Composer(props: Props & { onSend: () => void; onEditLast: () => void }) {
  const { chat, conversation, onSend, onEditLast } = props;
  const draft = chat.draft(conversation);
  const field = useRef<HTMLTextAreaElement>(null);
  const mentions = useMentions(props, field);
  useLayoutEffect(() => {
    if (draft.replyTo || !hasTouchKeyboard()) field.current!.focus();
  }, [draft.replyTo]);

  function sendText(event: SubmitEvent) {
    event.preventDefault();
    if (draft.text.trim()) chat.run(() => chat.sendDraft(conversation));
    field.current!.focus();
    mentions.update();
    onSend();
  }
  function sendFiles(files: Iterable<File> = []) {
    for (const file of files) chat.run(() => chat.sendFile(conversation, file).then(onSend));
  }
  function onInput() {
    draft.text = field.current!.value;
    mentions.update();
    chat.typing(conversation);
  }
  function onKeyDown(event: KeyboardEvent) {
    if (isComposing(event) || event.altKey) return;
    if (mentions.onKey(event.key)) return event.preventDefault();
    if (event.key === "Escape") return chat.run(() => (draft.replyTo = undefined));
    if (event.key !== "ArrowUp" || draft.text) return submitOnEnter(event);
    event.preventDefault();
    onEditLast();
  }

  return (
    <>
      <DraftBars {...props} />
      <form class="composer" onSubmit={sendText}>
        {mentions.list}
        <FileButton hasBucket={!!chat.server.filesUrl} onFiles={sendFiles} />
        <textarea
          ref={field}
          rows={1}
          value={draft.text}
          aria-label={t("Message")}
          placeholder={t("Message")}
          maxLength={TEXT_MAX}
          {...mentions.attributes}
          onInput={onInput}
          onKeyDown={onKeyDown}
          onClick={mentions.update}
          onKeyUp={({ key }) => /Left|Right|Home|End/.test(key) && mentions.update()}
          onPaste={(event) => sendFiles(event.clipboardData?.files)}
        />
        <IconButton icon="send" label={t("Send")} />
      </form>
    </>
  );
}

export function Editor({ chat, conversation, message, onClose }: Props & { message: Message; onClose: () => void }) {
  const field = useRef<HTMLTextAreaElement>(null);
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
      const { mention, reply } = Object(original.payload);
      await chat.sync.edit(conversation, original, { type: TEXT, content, mention, reply });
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
      onKeyDown={(event) => event.key === "Escape" && !isComposing(event) && onClose()}
    >
      <IconButton icon="close" label={t("Cancel")} onClick={onClose} />
      <label>
        <small>{t("Edit message")}</small>
        <textarea ref={field} rows={1} onKeyDown={submitOnEnter} maxLength={TEXT_MAX} readOnly={busy} required />
      </label>
      <IconButton icon="check" label={t("Save")} />
    </form>
  );
}
