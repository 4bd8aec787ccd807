// Messages as a chat reads. Strangers wrote them: they are only ever text, and nothing that they link to is loaded.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { LIVE_MS, post, useLoad } from "./api";
import { bytes, time } from "./format";
import { t } from "./i18n";
import { type Channel, type Message, pair, wholly } from "./model";
import { href } from "./route";
import { Loaded, Note, PAGE_ROWS, PersonLink, Step } from "./ui";

const SHOWN_MAX = 2_000;
const IMAGE = 2;

/** A payload as text, if it is any. */
export function decoded(base64: string): string {
  const raw = Uint8Array.from(atob(base64), (c) => c.charCodeAt(0));
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(raw);
  } catch {
    return t("[{0} that are not text]", bytes(raw.length));
  }
}

/** What the SDKs would show of it. */
function content(message: Message): string {
  const text = decoded(message.stream_data ?? message.payload);
  try {
    const { type, content, text: streamed, url } = JSON.parse(text);
    if (type === IMAGE && typeof url === "string") return t("[Image] {0}", url.startsWith("data:") ? "" : url);
    return [content, streamed].find((said) => typeof said === "string") ?? text;
  } catch {
    return text;
  }
}

export function Bubble({ message, right }: { message: Message; right?: boolean }) {
  const text = content(message);
  return (
    <div class={right ? "bubble right" : "bubble"}>
      <small>
        <b>
          <PersonLink uid={message.from_uid} />
        </b>
        <span>{time(message.timestamp * 1000)}</span>
        <a href={href("message", { id: message.message_idstr })} title={t("What became of this message")}>
          #{message.message_seq}
        </a>
      </small>
      <p dir="auto">{text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)}…` : text}</p>
    </div>
  );
}

export const Chat = ({ channel }: { channel: Channel }) => <Pages key={JSON.stringify(channel)} channel={channel} />;

function Pages({ channel }: { channel: Channel }) {
  const [starts, setStarts] = useState<number[]>([]);
  const request = { ...wholly(channel), start_message_seq: starts.at(-1) ?? 0, pull_mode: 0, limit: PAGE_ROWS };
  const page = useLoad(
    () => post<{ more: number; messages: Message[] }>("/channel/messagesync", request),
    [request],
    LIVE_MS,
  );
  const first = page.data?.messages[0]?.message_seq ?? 0;
  const box = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => box.current!.scrollTo(0, box.current!.scrollHeight), [!page.data]);
  return (
    <>
      <div class="chat" ref={box}>
        <Loaded from={page}>
          {({ messages }) =>
            messages.length ? (
              messages.map((m) => <Bubble key={m.message_seq} message={m} right={m.from_uid === pair(channel)?.[1]} />)
            ) : (
              <Note>{t("No messages.")}</Note>
            )
          }
        </Loaded>
      </div>
      <div class="pager">
        <Step onClick={page.data?.more && first > 1 ? () => setStarts([...starts, first - 1]) : undefined}>
          {t("Older")}
        </Step>
        <Step onClick={starts.length ? () => setStarts(starts.slice(0, -1)) : undefined}>{t("Newer")}</Step>
      </div>
    </>
  );
}
