// The reactions below a message.

import { t } from "../i18n";
import type { Reactions as Totals } from "../../../client/src";

interface ReactionsProps {
  /** The reactions that the server allows. The page shows no others. */
  emojis: string[];
  totals?: Totals;
  /** An empty `emoji` clears the user's reaction. */
  onReact: (emoji: string) => void;
}

export function Reactions({ emojis, totals, onReact }: ReactionsProps) {
  const count = (emoji: string) => totals?.reactions?.find((total) => total.emoji === emoji)?.count;
  const own = totals?.own_reaction;
  const shown = emojis.filter(count);
  if (shown.length === 0) return null;
  return (
    <div class="choices" role="group" aria-label={t("Reactions")}>
      {shown.map((emoji) => (
        <button key={emoji} aria-pressed={emoji === own} onClick={() => onReact(emoji === own ? "" : emoji)}>
          {emoji} {count(emoji)}
        </button>
      ))}
    </div>
  );
}
