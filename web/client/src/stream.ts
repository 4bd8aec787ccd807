// Applies the events of a streamed message to its text. The history may already include an event, and one can be lost.

import type { Message } from "./conversation.js";
import { utf8 } from "./encoding.js";

/** A `stream.*` event. docs/spec/wire-protocol.md 8.8 describes `data`. */
export interface StreamEvent {
  type: string;
  data: any;
}

/** Returns the text that an event appends, or "". */
export const deltaOf = ({ type, data }: StreamEvent) => String((type === "stream.delta" && data.payload?.delta) || "");

/** Returns the whole text if an event contains it. The server treats a delta that has only a `text` as a snapshot. */
function snapshotOf({ type, data: { payload } }: StreamEvent): unknown {
  const isSnapshot = type === "stream.snapshot" || (type === "stream.delta" && payload?.delta === undefined);
  return isSnapshot ? payload?.text : payload?.snapshot?.text;
}

/**
 * Updates the text and the state of an open stream. Returns false if the event's `text_bytes` shows that the server has
 * another text. The delta is then not appended.
 */
export function applyEvent(message: Message, event: StreamEvent): boolean {
  const { event_key, stream_status, incomplete, text_bytes = 0 } = event.data;
  if (message.stream !== "open" || message.isRecalled) return true;
  if (event.type === "stream.finish") message.stream = "ended";
  if (event_key !== "main") return true;
  if (["closed", "error", "cancelled"].includes(stream_status)) message.stream = "ended";
  message.isIncomplete = incomplete;

  const text = String(snapshotOf(event) ?? message.streamText ?? "");
  const delta = deltaOf(event);
  const missingBytes = text_bytes - utf8(text).length;
  const isNext = missingBytes === utf8(delta).length;
  message.streamText = isNext ? text + delta : text;
  const isIncluded = () => delta !== "" && text_bytes > 0 && missingBytes <= 0 && text.includes(delta);
  return isNext || isIncluded();
}
