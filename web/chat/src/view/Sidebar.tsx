// The sidebar: the current user, the connection status and the list of conversations.

import type { Chat } from "../chat";
import { type Conversation, parseChannelName } from "../conversation";
import { TEXT } from "../payload";
import { Avatar, CHANNEL_RULE, NameForm } from "./components";

function preview({ messages }: Conversation) {
  const payload = messages.at(-1)?.payload;
  if (!payload) return "No messages yet";
  return payload.type === TEXT ? payload.content.slice(0, 80) : "Image";
}

export function Sidebar({ chat }: { chat: Chat }) {
  const time = ({ messages }: Conversation) => messages.at(-1)?.timestamp ?? 0;
  const conversations = [...chat.conversations.values()].sort((a, b) => time(b) - time(a));
  return (
    <nav class="sidebar" aria-label="Conversations">
      <header>
        <Avatar name={chat.uid} />
        <div class="summary">
          <h1>{chat.uid}</h1>
          <small class={`connection ${chat.connection}`}>{chat.connection}</small>
        </div>
        <a href="./">Log out</a>
      </header>
      <NameForm
        label="User ID or #group"
        action="Open conversation"
        rule={CHANNEL_RULE}
        onName={(name) => chat.run(() => chat.startConversation(parseChannelName(name)))}
      />
      <ul>
        {conversations.map((conversation) => (
          <li key={conversation}>
            <button
              aria-current={conversation === chat.current}
              onClick={() => chat.run(() => chat.open(conversation))}
            >
              <Avatar name={conversation.name} />
              <span class="summary">
                <strong>{conversation.name}</strong>
                <small>{preview(conversation)}</small>
              </span>
              {conversation.unread > 0 && (
                <span class="badge" role="img" aria-label={`${conversation.unread} unread`}>
                  {conversation.unread}
                </span>
              )}
            </button>
          </li>
        ))}
      </ul>
    </nav>
  );
}
