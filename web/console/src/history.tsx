// Message history, displayed as a chat. Payloads are untrusted: they are rendered only as text, and URLs in them are
// never loaded.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Message, MessagePage } from "../../api-types";
import { REFRESH_MS, post, useLoad } from "./api";
import { bytes, time } from "./format";
import { t } from "./i18n";
import { type Channel, participants, unrestrictedQuery } from "./model";
import { href } from "./route";
import { Loaded, Note, PAGE_SIZE, PagerButton, UserLink } from "./ui";

const TEXT_LENGTH_MAX = 2_000;
const IMAGE = 2;

/** Decodes a base64 payload as UTF-8. Returns a placeholder for binary data. */
export function decodePayload(base64: string): string {
  const raw = Uint8Array.from(atob(base64), (c) => c.charCodeAt(0));
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(raw);
  } catch {
    return t("[{0} of binary data]", bytes(raw.length));
  }
}

/** Returns the text that an SDK would display for a decoded payload, or the payload if its format is unknown. */
export function displayText(text: string): string {
  try {
    const { type, content, text: streamed, url } = JSON.parse(text);
    if (type === IMAGE && typeof url === "string") return t("[Image] {0}", url.startsWith("data:") ? "" : url);
    return [content, streamed].find((value) => typeof value === "string") ?? text;
  } catch {
    return text;
  }
}

export function Bubble({ message, right }: { message: Message; right?: boolean }) {
  const text = displayText(decodePayload(message.stream_data ?? message.payload));
  return (
    <div class={right ? "bubble right" : "bubble"}>
      <small>
        <b>
          <UserLink uid={message.from_uid} />
        </b>
        <span>{time(message.timestamp * 1000)}</span>
        <a href={href("message", { id: message.message_idstr })} title={t("View delivery details")}>
          #{message.message_seq}
        </a>
      </small>
      <p dir="auto">{text.length > TEXT_LENGTH_MAX ? `${text.slice(0, TEXT_LENGTH_MAX)}…` : text}</p>
    </div>
  );
}

export const MessageHistory = ({ channel }: { channel: Channel }) => (
  <HistoryPages key={JSON.stringify(channel)} channel={channel} />
);

function HistoryPages({ channel }: { channel: Channel }) {
  const [starts, setStarts] = useState<number[]>([]);
  const request = {
    ...unrestrictedQuery(channel),
    start_message_seq: starts.at(-1) ?? 0,
    pull_mode: 0,
    limit: PAGE_SIZE,
  };
  const page = useLoad(() => post<MessagePage>("/channel/messagesync", request), [request], REFRESH_MS);
  const first = page.data?.messages[0]?.message_seq ?? 0;
  const container = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => container.current!.scrollTo(0, container.current!.scrollHeight), [!page.data]);
  return (
    <>
      <div class="history" ref={container}>
        <Loaded from={page}>
          {({ messages }) =>
            messages.length ? (
              messages.map((m) => (
                <Bubble key={m.message_seq} message={m} right={m.from_uid === participants(channel)?.[1]} />
              ))
            ) : (
              <Note>{t("No messages.")}</Note>
            )
          }
        </Loaded>
      </div>
      <div class="pager">
        <PagerButton onClick={page.data?.more && first > 1 ? () => setStarts([...starts, first - 1]) : undefined}>
          {t("Older")}
        </PagerButton>
        <PagerButton onClick={starts.length ? () => setStarts(starts.slice(0, -1)) : undefined}>
          {t("Newer")}
        </PagerButton>
      </div>
    </>
  );
}
