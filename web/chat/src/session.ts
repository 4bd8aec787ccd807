// Stores the login across reloads. Each tab has its own, so that two windows can chat with each other.

export interface Session {
  uid: string;
  token: string;
  /** The identity provider's refresh token. */
  refreshToken?: string;
  /** Whether new tabs use this login too. */
  isShared?: boolean;
  /** The number of the user's logouts in this browser before this login. */
  logouts?: number;
}

const KEY = "session";

const read = (storage: Storage): Session | null => JSON.parse(storage.getItem(KEY) ?? "null");

const logoutCount = (uid: string) => Number(localStorage.getItem(`logouts ${uid}`));

/** Invalidates the logins in closed tabs. A browser restores such a tab with its session storage. */
export const countLogout = (uid: string) => localStorage.setItem(`logouts ${uid}`, String(logoutCount(uid) + 1));

/** Returns the stored login, unless the user has logged out or the URL names another user. */
export function loadSession() {
  const uid = new URLSearchParams(location.search).get("uid");
  const own = read(sessionStorage);
  if (own && own.logouts !== logoutCount(own.uid)) sessionStorage.removeItem(KEY);
  return [sessionStorage, localStorage].map(read).find((each) => each && (!uid || each.uid === uid)) ?? undefined;
}

export function saveSession(session: Session) {
  session.logouts ??= logoutCount(session.uid);
  sessionStorage.setItem(KEY, JSON.stringify(session));
  if (session.isShared) localStorage.setItem(KEY, JSON.stringify(session));
}

export function clearSession(uid: string) {
  for (const storage of [sessionStorage, localStorage]) if (read(storage)?.uid === uid) storage.removeItem(KEY);
}
