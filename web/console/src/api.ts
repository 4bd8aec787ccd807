// Client for the HTTP API (documented at GET /docs on the API port) and session handling.

import { useEffect, useState } from "preact/hooks";
import { t } from "./i18n";

export type Query = Record<string, string | number | undefined>;

const TIMEOUT_MS = 20_000;
/** Default polling interval for live data. */
export const REFRESH_MS = 3_000;

/** A failed request. `status` is the HTTP status, or 0 if the server did not respond. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }
}

export function withQuery(path: string, query: Query = {}): string {
  const entries = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  return entries.length
    ? `${path}?${new URLSearchParams(entries.map(([name, value]) => [name, String(value)]))}`
    : path;
}

// The session token is not a cookie, because browsers would also send a cookie to every other port of the same host.
async function call<T>(path: string, request: RequestInit): Promise<T> {
  const token = sessionStorage.getItem("session");
  // Pages of other origins cannot send a custom header, so it identifies this page even if a proxy rewrites `Host`.
  const headers = { "X-WuKongIM-Console": "1", ...(token && { Authorization: `Bearer ${token}` }) };
  const response = await fetch(`.${path}`, { ...request, headers, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(
    () => {
      throw new ApiError(0, t("The server is not responding."));
    },
  );
  if (response.ok) return response.json();
  if (response.status === 401 && token) clearSession();
  const body = await response.json().catch(() => ({}));
  throw new ApiError(response.status, body.msg ?? `HTTP ${response.status}`);
}

export const get = <T>(path: string, query?: Query) => call<T>(withQuery(path, query), {});
export const post = <T>(path: string, body: unknown = {}) =>
  call<T>(path, { method: "POST", body: JSON.stringify(body) });

export async function signIn(username: string, password: string) {
  sessionStorage.setItem("session", (await post<{ token: string }>("/manager/login", { username, password })).token);
}

/** Ends the session. If the server cannot confirm that, shows the reason, and still removes the token from this tab. */
export const signOut = () =>
  post("/manager/logout")
    .catch((error) => alert(error.message))
    .then(clearSession);

/** Removes the session token and reloads the page, so that no data from the session remains in memory. */
function clearSession() {
  sessionStorage.removeItem("session");
  location.reload();
}

/** The result of `useLoad`. While the first load is in flight, `data` and `error` are both undefined. */
export interface LoadState<T> {
  data?: T;
  error?: Error;
  reload(): void;
}

/**
 * Calls `load` whenever `inputs` change, and every `refreshMs` while the tab is visible. Never returns stale data after
 * the inputs change or a load fails.
 */
export function useLoad<T>(load: () => Promise<T>, inputs: unknown[], refreshMs?: number): LoadState<T> {
  const key = JSON.stringify(inputs);
  const [state, setState] = useState<{ key?: string; data?: T; error?: Error }>({});
  const [reloadCount, setReloadCount] = useState(0);
  useEffect(() => {
    let active = true;
    let timer: number | undefined;
    const scheduleRefresh = () => {
      timer = window.setTimeout(() => (document.hidden ? scheduleRefresh() : run()), refreshMs);
    };
    async function run() {
      const outcome = await load().then(
        (data) => ({ data }),
        (error) => ({ error }),
      );
      if (!active) return;
      setState({ key, ...outcome });
      if (refreshMs) scheduleRefresh();
    }
    run();
    return () => {
      active = false;
      clearTimeout(timer);
    };
  }, [key, reloadCount]);
  return { ...(state.key === key ? state : {}), reload: () => setReloadCount((n) => n + 1) };
}

export const useGet = <T>(path: string, query?: Query, refreshMs?: number) =>
  useLoad(() => get<T>(path, query), [path, query], refreshMs);
