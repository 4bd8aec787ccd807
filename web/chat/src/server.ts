// Where the server is. Your app would learn it from your back end, which asks GET /route.

export interface Server {
  wsUrl: string;
  apiUrl: string;
  /** People need their token to log in. */
  wantsToken: boolean;
  /** The HTTP API needs the manager token. */
  wantsManagerToken: boolean;
}

/** No address is ever taken from the page's own URL: a link could then have tokens sent to a stranger. */
export async function findServer(): Promise<Server> {
  const told = await (await fetch("settings.json")).json();
  const resolve = (plain: string, secure: string) =>
    ((location.protocol === "https:" && secure) || plain).replace("{host}", location.hostname);
  return {
    wsUrl: resolve(told.ws_url, told.wss_url),
    apiUrl: resolve(told.api_url, told.https_api_url),
    wantsToken: told.wants_token,
    wantsManagerToken: told.wants_manager_token,
  };
}
