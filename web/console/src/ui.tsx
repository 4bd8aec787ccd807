// Shared UI components. Pico CSS styles the HTML elements, and style.css adds a few classes.

import { type ComponentChildren as Children, createContext } from "preact";
import { useContext, useLayoutEffect, useState } from "preact/hooks";
import type { ClusterStatus } from "../../api-types";
import { ApiError, type LoadState, type Query, useGet } from "./api";
import { channelName, userName } from "./format";
import { t } from "./i18n";
import { type Channel, type Flags, type Page, SYSTEM, channelKey } from "./model";
import { href } from "./route";

export const PAGE_SIZE = 25;
export type Tone = "good" | "warn" | "bad" | "plain";

/** The session's permissions, such as `hooks:r` and `hooks:w`. */
export const Permissions = createContext<string[]>([]);
export const usePermission = (permission: string) => useContext(Permissions).includes(permission);

export function Heading({ title, children }: { title: string; children?: Children }) {
  useLayoutEffect(() => void (document.title = `${title} · WuKongIM`), [title]);
  return (
    <div class="heading">
      <h1>{title}</h1>
      {children}
    </div>
  );
}

export function Card({ title, tools, children }: { title: string; tools?: Children; children: Children }) {
  return (
    <article aria-label={title}>
      <div class="heading">
        <h2>{title}</h2>
        {tools}
      </div>
      {children}
    </article>
  );
}

export const Badge = ({ tone = "plain", children }: { tone?: Tone; children: Children }) => (
  <span class={`badge ${tone}`}>{children}</span>
);
export const Note = ({ children }: { children: Children }) => <p class="note">{children}</p>;
export const Banner = ({ tone, children }: { tone: Tone; children: Children }) => (
  <div class={`banner ${tone}`} role="status">
    {children}
  </div>
);
export const UserLink = ({ uid }: { uid: string }) =>
  uid && uid !== SYSTEM ? <a href={href("user", { uid })}>{uid}</a> : <>{userName(uid)}</>;
export const ChannelLink = ({ channel }: { channel: Channel }) => (
  <a href={href("channel", channelKey(channel))}>{channelName(channel)}</a>
);
export const MessageLink = ({ id, uid }: { id: string; uid?: string }) => (
  <a href={href("message", { id, uid })}>{id}</a>
);

export function FlagBadges({ flags }: { flags: Flags }) {
  const set = [
    flags.ban && t("banned"),
    flags.disband && t("disbanded"),
    flags.send_ban && t("sending banned"),
    flags.whitelist_only && t("allow list only"),
  ];
  return (
    <>
      {set.filter(Boolean).map((name) => (
        <Badge tone="warn">{name}</Badge>
      ))}
    </>
  );
}

/** Renders the loaded data, a loading indicator, or the error with a retry button. */
export function Loaded<T>({ from, children }: { from: LoadState<T>; children: (data: T) => Children }) {
  // Retrying cannot help with a missing permission, which the message names.
  if (from.error instanceof ApiError && from.error.status === 403) return <Note>{from.error.message}</Note>;
  if (from.error) {
    return (
      <div class="banner bad" role="alert">
        {from.error.message}{" "}
        <button class="outline" onClick={from.reload}>
          {t("Retry")}
        </button>
      </div>
    );
  }
  return from.data === undefined ? (
    <p class="note" aria-busy="true">
      {t("Loading")}
    </p>
  ) : (
    <>{children(from.data)}</>
  );
}

export type Column<T> = [title: string, cell: (row: T) => Children, align?: "right"];

export function Table<T>({
  rows,
  columns,
  empty,
  rowKey,
}: {
  rows: T[];
  columns: Column<T>[];
  empty?: string;
  rowKey?: (row: T) => string | number;
}) {
  if (!rows.length) return <Note>{empty ?? t("None")}</Note>;
  // `tabIndex` makes the table focusable, so that the arrow keys can scroll it.
  return (
    <div class="scroll" tabIndex={0}>
      <table>
        <thead>
          <tr>
            {columns.map(([title, , align]) => (
              <th scope="col" class={align}>
                {title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {rows.map((row) => (
            <tr key={rowKey?.(row)}>
              {columns.map(([, cell, align]) => (
                <td class={align}>{cell(row)}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

export const Properties = ({ items }: { items: [string, Children][] }) => (
  <dl>
    {items.map(([name, value]) => (
      <div>
        <dt>{name}</dt>
        <dd>{value}</dd>
      </div>
    ))}
  </dl>
);

/** A pagination button that is inactive without `onClick`. Uses `aria-disabled`, since `disabled` drops the focus. */
export const PagerButton = ({ onClick, children }: { onClick?: () => void; children: Children }) => (
  <button class="outline" aria-disabled={!onClick} onClick={onClick}>
    {children}
  </button>
);

interface PagedProps<T> {
  path: string;
  query?: Query;
  refreshMs?: number;
  children: (items: T[], reload: () => void) => Children;
}

/** Loads and renders a paginated API route. Changing `path` or `query` returns to the first page. */
export const Paged = <T,>(props: PagedProps<T>) => (
  <PagedList key={JSON.stringify([props.path, props.query])} {...props} />
);

function PagedList<T>({ path, query, refreshMs, children }: PagedProps<T>) {
  const [cursors, setCursors] = useState<string[]>([]);
  const page = useGet<Page<T>>(path, { limit: PAGE_SIZE, ...query, after: cursors.at(-1) }, refreshMs);
  const next = page.data?.next;
  return (
    <>
      <Loaded from={page}>{({ items }) => children(items, page.reload)}</Loaded>
      {(next || cursors.length > 0) && (
        <div class="pager">
          <PagerButton onClick={cursors.length ? () => setCursors(cursors.slice(0, -1)) : undefined}>
            {t("Previous")}
          </PagerButton>
          <span aria-live="polite">{t("Page {0}", cursors.length + 1)}</span>
          <PagerButton onClick={next ? () => setCursors([...cursors, next]) : undefined}>{t("Next")}</PagerButton>
        </div>
      )}
    </>
  );
}

/** A form with one text input and a submit button. */
export function InlineForm({
  label,
  button,
  value = "",
  id,
  onSubmit,
}: {
  label: string;
  button: string;
  value?: string;
  id?: string;
  onSubmit(text: string): void;
}) {
  const [text, setText] = useState(value);
  useLayoutEffect(() => setText(value), [value]);
  return (
    <form
      class="inline-form"
      onSubmit={(event) => {
        event.preventDefault();
        onSubmit(text.trim());
      }}
    >
      <input
        id={id}
        aria-label={label}
        placeholder={label}
        value={text}
        autocapitalize="off"
        spellcheck={false}
        onInput={(e) => setText(e.currentTarget.value)}
      />
      <button>{button}</button>
    </form>
  );
}

export function Select({
  label,
  value,
  options,
  onSelect,
}: {
  label: string;
  value: string;
  options: [string | number, string][];
  onSelect(value: string): void;
}) {
  return (
    <select aria-label={label} value={value} onChange={(e) => onSelect(e.currentTarget.value)}>
      {options.map(([value, text]) => (
        <option value={value}>{text}</option>
      ))}
    </select>
  );
}

/** A node selector, hidden on a standalone node. `defaultLabel` is shown while no node is selected. */
export function NodeSelect({
  value = "",
  defaultLabel,
  onSelect,
}: {
  value?: string;
  defaultLabel: string;
  onSelect(node: string): void;
}) {
  const nodes = useGet<ClusterStatus>("/cluster/status").data?.nodes ?? [];
  const options = nodes.map(({ id }): [number, string] => [id, t("Node {0}", id)]);
  return nodes.length > 1 ? (
    <Select label={t("Node")} value={value} options={[["", defaultLabel], ...options]} onSelect={onSelect} />
  ) : null;
}

/** A button that runs a write operation and shows the result. Hidden without write permission on `resource`. */
export function Action({
  resource,
  confirm,
  run,
  children,
}: {
  resource: string;
  confirm?: string;
  run(): Promise<string | void>;
  children: Children;
}) {
  const [state, setState] = useState<{ busy?: boolean; message?: string | void; failed?: boolean }>({});
  if (!usePermission(`${resource}:w`)) return null;
  async function act() {
    if (state.busy || (confirm && !window.confirm(confirm))) return;
    setState({ busy: true });
    setState(
      await run().then(
        (message) => ({ message }),
        (error) => ({ message: error.message, failed: true }),
      ),
    );
  }
  return (
    <span class="action">
      <button class="outline" aria-busy={state.busy} onClick={act}>
        {children}
      </button>
      <span aria-live="polite">
        {state.message ? <Badge tone={state.failed ? "bad" : "good"}>{state.message}</Badge> : null}
      </span>
    </span>
  );
}
