// Opens a second window for another user and passes it a login, in memory only.
//
// A URL must never log a user in: any site could then mark messages as read in that user's name. A
// same-origin `opener` is not enough either, because a site can open this page and then navigate itself here too. The
// opener therefore records each window that it opens, and hands a login only to that window, once.

import { t } from "../i18n";

/** The values for the new window's login form. There is no user token: the opener knows only its own. */
export interface PopupLogin {
  uid: string;
  /** The conversation to open. */
  to: string;
}

declare global {
  interface Window {
    /** Called by a popup on its opener. The same-origin policy hides this function from other sites. */
    claimPopupLogin?: (popup: Window) => PopupLogin | undefined;
  }
}

const pendingLogins = new WeakMap<Window, PopupLogin>();

window.claimPopupLogin = (popup) => {
  const login = pendingLogins.get(popup);
  pendingLogins.delete(popup);
  return login;
};

/** Opens the chat page for `login.uid`, in a window instead of a tab so that both users are visible. */
export function openPopup(login: PopupLogin) {
  const popup = open(`?${new URLSearchParams({ uid: login.uid, to: login.to })}`, "", "width=480,height=720");
  if (!popup) throw new Error(t("The browser blocked the new window. Allow pop-ups for this page and try again."));
  pendingLogins.set(popup, login);
}

/** Returns the login that `openPopup` prepared for this window, or undefined if it was opened in any other way. */
export function takePopupLogin(): PopupLogin | undefined {
  try {
    return (window.opener as Window | null)?.claimPopupLogin?.(window);
  } catch {
    // The opener has a different origin.
    return undefined;
  }
}
