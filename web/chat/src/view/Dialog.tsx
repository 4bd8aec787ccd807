// A modal dialog, and the state of the requests that it makes.

import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Chat } from "../chat";
import { describeError } from "../errors";
import { t } from "../i18n";
import { IconButton } from "./components";

export interface DialogProps {
  chat: Chat;
  onClose: () => void;
}

/** Runs the actions of a dialog and keeps their error, because the dialog covers the page's own banner. */
export function useAction(chat: Chat) {
  const [state, setState] = useState({ isBusy: false, error: "" });
  async function run(action: () => Promise<unknown>) {
    setState({ isBusy: true, error: "" });
    const error = await action().then(
      () => "",
      (failure) => describeError(failure, chat.api.url),
    );
    setState({ isBusy: false, error });
    chat.onChange();
  }
  /** Returns a form's submit handler, which passes the fields to `action`. */
  const submit =
    (action: (fields: Record<string, string>, form: HTMLFormElement) => Promise<unknown>) => (event: SubmitEvent) => {
      event.preventDefault();
      const form = event.target as HTMLFormElement;
      if (!state.isBusy) run(() => action(Object.fromEntries(new FormData(form)) as Record<string, string>, form));
    };
  return { ...state, run, submit };
}

export function Dialog(props: {
  title: string;
  error?: string;
  isBusy?: boolean;
  onClose: () => void;
  children: ComponentChildren;
}) {
  const { title, error, isBusy, onClose, children } = props;
  const dialog = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => dialog.current!.showModal(), []);
  return (
    <dialog ref={dialog} aria-label={title} aria-busy={isBusy} onClose={onClose}>
      <header>
        <strong class="summary">{title}</strong>
        <IconButton icon="close" label={t("Close")} onClick={() => dialog.current!.close()} />
      </header>
      {error && (
        <p class="error" role="alert">
          {error}
        </p>
      )}
      <div class="fields">{children}</div>
    </dialog>
  );
}
