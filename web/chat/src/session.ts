// Stores the login across reloads. Each tab has its own, so that two windows can chat with each other.

export interface Session {
  uid: string;
  token: string;
  /** The identity provider's refresh token. */
  refreshToken?: string;
  /** Whether new tabs use this login too. */
  isShared?: boolean;
}

const KEY = "session";

const read = (storage: Storage): Session | null => JSON.parse(storage.getItem(KEY) ?? "null");

/** Returns the stored login, unless the URL names another user. */
export function loadSession() {
  const uid = new URLSearchParams(location.search).get("uid");
  return [sessionStorage, localStorage].map(read).find((each) => each && (!uid || each.uid === uid)) ?? undefined;
}

export function saveSession(session: Session) {
  sessionStorage.setItem(KEY, JSON.stringify(session));
  if (session.isShared) localStorage.setItem(KEY, JSON.stringify(session));
}

export function clearSession(uid: string) {
  for (const storage of [sessionStorage, localStorage]) if (read(storage)?.uid === uid) storage.removeItem(KEY);
}
