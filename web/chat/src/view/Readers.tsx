// The dialog that lists the readers of a group message.

import { useEffect, useState } from "preact/hooks";
import type { ReceiptsResponse } from "../../../api-types";
import { t } from "../i18n";
import { type Props, UserRow } from "./components";
import { Dialog, useAction } from "./Dialog";

export function Readers({ chat, conversation, seq, onClose }: Props & { seq: number; onClose: () => void }) {
  const action = useAction(chat);
  const [list, setList] = useState<ReceiptsResponse>();

  async function loadPage() {
    const page = await chat.api.readers(conversation, seq, list?.next_cursor);
    // The server does not announce every reader, so the count below the message may be too low.
    page.readers.forEach(({ uid, read_seq }) => conversation.updateReadSeq(uid, read_seq));
    setList({ ...page, readers: [...(list?.readers ?? []), ...page.readers] });
  }
  useEffect(() => void action.run(loadPage), []);

  const title = list ? t("Read by {0}", list.count + (list.count_is_partial ? "+" : "")) : t("Readers");
  return (
    <Dialog title={title} {...action} onClose={onClose}>
      <ul>
        {list?.readers.map(({ uid }) => (
          <UserRow key={uid} chat={chat} uid={uid} />
        ))}
      </ul>
      {list?.next_cursor && <button onClick={() => action.run(loadPage)}>{t("Show more")}</button>}
    </Dialog>
  );
}
