// The dialog that searches all of the user's messages.

import { useState } from "preact/hooks";
import type { Channel, Message } from "../../../client/src";
import { t } from "../i18n";
import { KEYWORD_MAX } from "../limits";
import { summarize } from "../payload";
import { Avatar, DATE_TIME_FORMAT } from "./components";
import { Dialog, type DialogProps, useAction } from "./Dialog";

type Hit = { channel: Channel; message: Message };

export function Search({ chat, onClose }: DialogProps) {
  const action = useAction(chat);
  const [result, setResult] = useState<{ keyword: string; page: number; hits: Hit[]; hasMore: boolean }>();
  async function search(keyword: string, page = 1, earlier: Hit[] = []) {
    const { hits, hasMore } = await chat.api.search(keyword, page);
    setResult({ keyword, page, hits: [...earlier, ...hits], hasMore });
  }
  function show({ channel, message }: Hit) {
    onClose();
    chat.run(() => chat.reveal(chat.conversation(channel), message.seq!));
  }
  return (
    <Dialog title={t("Search messages")} {...action} onClose={onClose}>
      <form class="inline" onSubmit={action.submit(({ keyword }) => search(keyword))}>
        <input
          name="keyword"
          aria-label={t("Search text")}
          maxLength={KEYWORD_MAX}
          autocomplete="off"
          autofocus
          required
        />
        <button class="primary">{t("Search")}</button>
      </form>
      {result?.hits.length === 0 && (
        <p class="empty" role="status">
          {t("No messages found.")}
        </p>
      )}
      <ul>
        {result?.hits.map((hit) => (
          <li>
            <button class="row" onClick={() => show(hit)}>
              <Avatar chat={chat} channel={hit.channel} />
              <span class="summary">
                <small>
                  {chat.title(hit.channel)} · {DATE_TIME_FORMAT.format(hit.message.timestamp * 1000)}
                </small>
                <span class="excerpt">
                  {chat.userName(hit.message.from)}: {summarize(hit.message)}
                </span>
              </span>
            </button>
          </li>
        ))}
      </ul>
      {result?.hasMore && (
        <button onClick={() => action.run(() => search(result.keyword, result.page + 1, result.hits))}>
          {t("Show more")}
        </button>
      )}
    </Dialog>
  );
}
