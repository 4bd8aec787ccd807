// The open conversation: header, message list and composer.

import { useLayoutEffect, useRef } from "preact/hooks";
import type { Chat } from "../chat";
import type { Conversation, Message } from "../conversation";
import { TEXT_MAX } from "../limits";
import { TEXT, image, text } from "../payload";
import { Avatar, IconButton, NameForm, UID_RULE } from "./components";

const SAMPLE_STREAM_TEXT =
  "This message is streamed word by word, like a chatbot reply. Users who open it later see the full text.";
const TIME_FORMAT = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });
const DATE_TIME_FORMAT = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

interface Props {
  chat: Chat;
  conversation: Conversation;
}

interface RoomProps extends Props {
  /** Opens a second window for the user `uid`. */
  onOpenWindow: (uid: string) => void;
}

export function Room(props: RoomProps) {
  const { chat, conversation } = props;
  const { messages, hasOlder } = conversation;
  const typing = [...conversation.typing.keys()];
  const log = useRef<HTMLDivElement>(null);
  return (
    <section class="room" aria-label={conversation.name}>
      <Header {...props} />
      <ErrorBanner {...props} />
      <div class="log" role="log" aria-label="Messages" tabIndex={0} ref={log}>
        <div>
          {hasOlder && (
            <button onClick={() => chat.run(() => chat.loadOlder(conversation))}>Load older messages</button>
          )}
          {messages.length === 0 && <p class="empty">No messages yet. Say hello!</p>}
          {messages.map((message) => (
            <Bubble key={message} {...props} message={message} />
          ))}
        </div>
      </div>
      <small class="typing" role="status">
        {typing.length > 0 && `${typing.join(", ")} ${typing.length > 1 ? "are" : "is"} typing…`}
      </small>
      <Composer {...props} onSend={() => log.current?.scrollTo(0, 0)} />
    </section>
  );
}

function Header({ chat, conversation, onOpenWindow }: RoomProps) {
  const { name, isGroup, members } = conversation;
  return (
    <header>
      <IconButton icon="back" label="All conversations" onClick={() => chat.run(() => (chat.current = undefined))} />
      <Avatar name={name} />
      <div class="summary">
        <h1>{name}</h1>
        <small>{isGroup ? members.join(", ") : `Logged in as ${chat.uid}`}</small>
      </div>
      {isGroup ? (
        <NameForm
          label="Add member"
          action="Add"
          rule={UID_RULE}
          onName={(uid) => chat.run(() => chat.addMember(conversation, uid))}
        />
      ) : (
        <button class="open-window" onClick={() => onOpenWindow(name)}>
          Open {name}'s window
        </button>
      )}
    </header>
  );
}

function ErrorBanner({ chat }: Props) {
  if (chat.connection !== "online") {
    return (
      <p class="error" role="alert">
        Connection lost. Your messages will be sent after reconnecting.
        {chat.connection === "offline" && <button onClick={() => chat.run(() => chat.connect())}>Reconnect</button>}
      </p>
    );
  }
  if (!chat.error) return null;
  return (
    <p class="error" role="alert">
      {chat.error}
      <IconButton icon="close" label="Dismiss" onClick={() => chat.run(() => (chat.error = ""))} />
    </p>
  );
}

function Bubble(props: Props & { message: Message }) {
  const { from, timestamp, stream } = props.message;
  const isOwn = from === props.chat.uid;
  const time = new Date(timestamp * 1000);
  const isToday = time.toDateString() === new Date().toDateString();
  return (
    <article class={isOwn ? "own" : ""} aria-label={`From ${from}`} aria-busy={stream === "open"}>
      {props.conversation.isGroup && !isOwn && <small>{from}</small>}
      <Content {...props.message} />
      <small>
        {(isToday ? TIME_FORMAT : DATE_TIME_FORMAT).format(time)} {isOwn && <DeliveryStatus {...props} />}
      </small>
    </article>
  );
}

function Content({ payload, from }: Message) {
  if (payload.type === TEXT) return <p dir="auto">{payload.content}</p>;
  if (payload.url.startsWith("data:image/")) return <img src={payload.url} alt={`Sent by ${from}`} />;
  // Do not load external images: the request would reveal the user's IP address to the sender.
  return <p>External image: {payload.url}</p>;
}

function DeliveryStatus({ chat, conversation, message }: Props & { message: Message }) {
  if (message.seq) {
    const readers = conversation.readersOf(message.seq);
    if (readers.length === 0) return <span>✓ Stored</span>;
    return <span class="read">✓✓ Read{conversation.isGroup && ` by ${readers.join(", ")}`}</span>;
  }
  if (!message.failure) return <span>Sending…</span>;
  return (
    <span>
      Not confirmed: {message.failure}{" "}
      <button onClick={() => chat.run(() => chat.deliver(conversation, message))}>Retry</button>
    </span>
  );
}

function Composer({ chat, conversation, onSend }: Props & { onSend: () => void }) {
  const field = useRef<HTMLInputElement>(null);
  const picker = useRef<HTMLInputElement>(null);
  useLayoutEffect(() => field.current!.focus(), []);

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
    <form class="composer" onSubmit={sendText}>
      <input
        ref={picker}
        type="file"
        accept="image/*"
        hidden
        onChange={() => chat.run(() => sendImage(picker.current!.files?.[0]))}
      />
      <IconButton icon="image" label="Send image" onClick={() => picker.current!.click()} />
      <input
        ref={field}
        aria-label="Message"
        placeholder="Message"
        autocomplete="off"
        maxLength={TEXT_MAX}
        onInput={() => chat.typing(conversation)}
        onPaste={(event) => chat.run(() => sendImage(event.clipboardData?.files[0]))}
      />
      <button
        type="button"
        title="Stream the message word by word, like a chatbot reply"
        onClick={() => chat.run(() => chat.stream(conversation, takeText() || SAMPLE_STREAM_TEXT))}
      >
        Stream
      </button>
      <IconButton icon="send" label="Send" />
    </form>
  );
}
