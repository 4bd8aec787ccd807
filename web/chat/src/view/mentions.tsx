// Suggests members after the user has typed "@".

import type { RefObject } from "preact";
import { useState } from "preact/hooks";
import { Role, SYSTEM } from "../../../client/src";
import { t } from "../i18n";
import { MENTION_CANDIDATES_MAX, SUGGESTIONS_MAX } from "../limits";
import { ALL_MEMBERS } from "../payload";
import type { Props } from "./components";
import { useMembers } from "./Groups";

export function useMentions(props: Props, field: RefObject<HTMLTextAreaElement>) {
  const { chat, conversation } = props;
  const [query, setQuery] = useState<string>();
  const [index, setIndex] = useState(0);
  const members = useMembers(props, query !== undefined);
  const nameOf = (uid: string) => (uid === ALL_MEMBERS ? t("all") : chat.userName(uid));

  function find(text: string) {
    const uids = members.length > 0 ? members.map(({ uid }) => uid) : conversation.messages.map(({ from }) => from);
    const others = [...new Set(uids)]
      .filter((uid) => uid !== chat.uid && uid !== SYSTEM)
      .slice(0, MENTION_CANDIDATES_MAX);
    if (chat.roleIn(conversation) !== Role.member) others.push(ALL_MEMBERS);
    return others.filter((uid) => nameOf(uid).toLowerCase().includes(text) || uid.startsWith(text));
  }
  const matches = query === undefined ? [] : find(query.toLowerCase()).slice(0, SUGGESTIONS_MAX);
  const selected = Math.min(index, matches.length - 1);

  function update() {
    const { value, selectionStart } = field.current!;
    setQuery(conversation.isGroup ? /(?<!\w)@([^\s@]*)$/.exec(value.slice(0, selectionStart))?.[1] : undefined);
    setIndex(0);
  }
  function choose(uid: string) {
    const [input, draft] = [field.current!, chat.draft(conversation)];
    const label = `@${nameOf(uid).replace(/\s/g, "\u00a0")}`;
    input.setRangeText(`${label} `, input.selectionStart - query!.length - 1, input.selectionStart, "end");
    draft.text = input.value;
    draft.mentions.set(uid, label);
    setQuery(undefined);
  }
  /** Returns whether the list has handled the key. */
  function onKey(key: string) {
    if (matches.length === 0) return false;
    const step = { ArrowUp: -1, ArrowDown: 1 }[key];
    if (step) setIndex((selected + step + matches.length) % matches.length);
    else if (key === "Enter" || key === "Tab") choose(matches[selected]);
    else if (key === "Escape") setQuery(undefined);
    else return false;
    return true;
  }

  const list = matches.length > 0 && (
    <ul id="suggestions" role="listbox" aria-label={t("Members")} onMouseDown={(event) => event.preventDefault()}>
      {matches.map((uid, n) => (
        <li key={uid} id={`suggestion-${n}`} role="option" aria-selected={n === selected} onClick={() => choose(uid)}>
          @{nameOf(uid)}
        </li>
      ))}
    </ul>
  );
  const attributes = list && { "aria-controls": "suggestions", "aria-activedescendant": `suggestion-${selected}` };
  return { list, attributes, update, onKey };
}
