// Calls of the documented API (GET /docs at its port), and the session that they are made in.

import { useEffect, useState } from "preact/hooks";
import { t } from "./i18n";

export type Query = Record<string, string | number | undefined>;

const TIMEOUT_MS = 20_000;
/** Between two looks at what changes by itself. */
export const LIVE_MS = 3_000;

export class Refused extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export function withQuery(path: string, query: Query = {}): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  return given.length ? `${path}?${new URLSearchParams(given.map(([name, value]) => [name, String(value)]))}` : path;
}

// The session is no cookie, because a cookie would also go to every other port of the same host.
async function call<T>(path: string, request: RequestInit): Promise<T> {
  const token = sessionStorage.getItem("session");
  const headers: HeadersInit = token ? { Authorization: `Bearer ${token}` } : {};
  const response = await fetch(`.${path}`, { ...request, headers, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(
    () => {
      throw new Refused(0, t("The server does not answer."));
    },
  );
  if (response.ok) return response.json();
  if (response.status === 401 && token) leave();
  const said = await response.json().catch(() => ({}));
  throw new Refused(response.status, said.msg ?? `HTTP ${response.status}`);
}

export const get = <T>(path: string, query?: Query) => call<T>(withQuery(path, query), {});
export const post = <T>(path: string, body: unknown = {}) =>
  call<T>(path, { method: "POST", body: JSON.stringify(body) });

export async function signIn(username: string, password: string) {
  sessionStorage.setItem("session", (await post<{ token: string }>("/manager/login", { username, password })).token);
}

export const signOut = () => post("/manager/logout").then(leave);

/** Nothing that the session has seen stays in the page. */
function leave() {
  sessionStorage.removeItem("session");
  location.reload();
}

export interface Loading<T> {
  data?: T;
  error?: Error;
  reload(): void;
}

/** Loads whenever `inputs` change, and every `everyMs` while the tab is seen. Old data is never shown for new inputs, or after an error. */
export function useLoad<T>(load: () => Promise<T>, inputs: unknown[], everyMs?: number): Loading<T> {
  const key = JSON.stringify(inputs);
  const [state, setState] = useState<{ key?: string; data?: T; error?: Error }>({});
  const [round, setRound] = useState(0);
  useEffect(() => {
    let wanted = true;
    let timer: number | undefined;
    const later = () => {
      timer = window.setTimeout(() => (document.hidden ? later() : run()), everyMs);
    };
    async function run() {
      const outcome = await load().then(
        (data) => ({ data }),
        (error) => ({ error }),
      );
      if (!wanted) return;
      setState({ key, ...outcome });
      if (everyMs) later();
    }
    run();
    return () => {
      wanted = false;
      clearTimeout(timer);
    };
  }, [key, round]);
  return { ...(state.key === key ? state : {}), reload: () => setRound((n) => n + 1) };
}

export const useGet = <T>(path: string, query?: Query, everyMs?: number) =>
  useLoad(() => get<T>(path, query), [path, query], everyMs);
