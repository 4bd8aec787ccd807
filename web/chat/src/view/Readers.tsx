// The dialog that lists the readers of a group message.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { ReceiptsResponse } from "../../../api-types";
import { t } from "../i18n";
import { Avatar, IconButton, type Props } from "./components";

export function Readers({ chat, conversation, seq, onClose }: Props & { seq: number; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  const [list, setList] = useState<ReceiptsResponse>();

  async function loadPage() {
    const page = await chat.api.readers(conversation, seq, list?.next_cursor);
    // The server does not announce every reader, so the count below the message may be too low.
    page.readers.forEach(({ uid, read_seq }) => conversation.updateReadSeq(uid, read_seq));
    setList({ ...page, readers: [...(list?.readers ?? []), ...page.readers] });
  }
  useLayoutEffect(() => {
    dialog.current!.showModal();
    // `run` renders the page, which must not happen during another render.
    queueMicrotask(() => chat.run(loadPage));
  }, []);

  return (
    <dialog ref={dialog} aria-label={t("Readers")} onClose={onClose}>
      <header>
        <strong class="summary">
          {list ? t("Read by {0}", list.count + (list.count_is_partial ? "+" : "")) : t("Readers")}
        </strong>
        <IconButton icon="close" label={t("Close")} onClick={() => dialog.current!.close()} />
      </header>
      <ul>
        {list?.readers.map(({ uid }) => (
          <li key={uid}>
            <Avatar name={uid} />
            <bdi>{uid}</bdi>
          </li>
        ))}
      </ul>
      {list?.next_cursor && <button onClick={() => chat.run(loadPage)}>{t("Show more")}</button>}
    </dialog>
  );
}
