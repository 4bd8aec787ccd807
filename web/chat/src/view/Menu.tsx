// A button that opens a menu. The arrow keys move through the items, and Escape closes it.

import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { IconButton } from "./components";

/** A falsy item is left out. */
export type MenuItem = [label: string, action: () => unknown, style?: "emoji" | "danger"] | false | undefined;

const MARGIN_PX = 8;

export function Menu({ label, items }: { label: string; items: MenuItem[] }) {
  const [opener, setOpener] = useState<HTMLElement>();
  const menu = useRef<HTMLDivElement>(null);
  const buttons = () => [...menu.current!.querySelectorAll("button")];
  useLayoutEffect(() => {
    if (!opener) return;
    menu.current!.showPopover();
    const [{ left, top, bottom }, { offsetWidth, offsetHeight, style }] = [
      opener.getBoundingClientRect(),
      menu.current!,
    ];
    style.left = `${Math.min(left, innerWidth - offsetWidth - MARGIN_PX)}px`;
    style.top = `${bottom + offsetHeight < innerHeight ? bottom : Math.max(MARGIN_PX, top - offsetHeight)}px`;
    buttons()[0].focus();
  }, [opener]);

  function close(action?: () => unknown) {
    opener!.focus();
    setOpener(undefined);
    action?.();
  }
  function onKeyDown(event: KeyboardEvent) {
    if (event.key === "Tab") return close();
    const step = { ArrowUp: -1, ArrowLeft: -1, ArrowDown: 1, ArrowRight: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const all = buttons();
    all.at((all.indexOf(event.target as HTMLButtonElement) + step) % all.length)!.focus();
  }

  if (!items.some(Boolean)) return null;
  return (
    <>
      <IconButton
        icon="dots"
        label={label}
        expanded={!!opener}
        onClick={(event) => setOpener(event.currentTarget as HTMLElement)}
      />
      {opener && (
        <div
          ref={menu}
          popover="auto"
          role="menu"
          aria-label={label}
          onKeyDown={onKeyDown}
          onToggle={({ newState }) => newState === "closed" && setOpener(undefined)}
        >
          {items.map(
            (item) =>
              item && (
                <button type="button" role="menuitem" class={item[2]} onClick={() => close(item[1])}>
                  {item[0]}
                </button>
              ),
          )}
        </div>
      )}
    </>
  );
}
