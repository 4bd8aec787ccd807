// The content of a message. It is untrusted, so it never becomes markup, and only the server's own files are loaded.

import type { Message } from "../../../client/src";
import { t } from "../i18n";
import { FILE, RECALLED, TEXT, payloadOf, repliedSeq, summarize } from "../payload";
import { Icon, Picture, type Props } from "./components";

/** A URL without the punctuation that follows it, or a mention. The spaces in a mentioned name are no-break spaces. */
const LINK_OR_MENTION = /(https?:\/\/(?:[^\s<>"()\p{Cf}，。！？]|\([\w%-]*\))+(?<![.,;:!?'])|(?<!\w)@[^ \n@]+)/u;

function formatText(content: string, hasMentions: boolean) {
  return content.split(LINK_OR_MENTION).map((part, n) => {
    if (n % 2 === 0) return part;
    if (part.startsWith("@")) return hasMentions ? <b>{part}</b> : part;
    return (
      <a href={part} target="_blank" rel="noreferrer">
        {part}
      </a>
    );
  });
}

const formatSize = (bytes: number) => (bytes < 1e6 ? `${Math.ceil(bytes / 1e3)} kB` : `${(bytes / 1e6).toFixed(1)} MB`);

export function Content({ chat, message }: Props & { message: Message }) {
  const payload = payloadOf(message);
  if (payload.type === RECALLED) return <p class="recalled">{t("Message recalled")}</p>;
  if (payload.type === TEXT) return <p dir="auto">{formatText(payload.content, !!Object(message.payload).mention)}</p>;
  const [{ url }, alt] = [payload, t("Sent by {0}", chat.userName(message.from))];
  if (url.startsWith("data:image/")) return <img class="photo" src={url} alt={alt} />;
  // A request to another host would reveal the user's IP address to the sender.
  if (!chat.isAttachment(url))
    return <p>{t(payload.type === FILE ? "External file: {0}" : "External image: {0}", url)}</p>;
  // The link works only after the server has stored the message.
  if (!message.seq) return <p>{summarize(message)}</p>;
  return (
    <a class={payload.type === FILE ? "file" : "photo"} href={url} target="_blank" rel="noreferrer">
      {payload.type === FILE ? (
        <>
          <Icon name="file" />
          <span class="summary">
            <bdi>{payload.name}</bdi>
            <small>{formatSize(payload.size)}</small>
          </span>
        </>
      ) : (
        <Picture url={url} alt={alt} />
      )}
    </a>
  );
}

/** Shows the stored message that `message` replies to. A copy in the reply could be forged, or outlive a recall. */
export function Quote({ chat, conversation, message }: Props & { message: Message }) {
  const seq = repliedSeq(message);
  if (!seq) return null;
  const original = conversation.findBySeq(seq);
  return (
    <button class="quote summary" onClick={() => chat.run(() => chat.reveal(conversation, seq))}>
      {original && <b>{chat.userName(original.from)}</b>}
      <span>{original ? summarize(original) : t("Reply to an earlier message")}</span>
    </button>
  );
}
