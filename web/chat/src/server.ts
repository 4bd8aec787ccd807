// Where the server is. Your app would learn it from your back end, which asks GET /route.

export interface ServerSettings {
  wsUrl: string;
  apiUrl: string;
  /** People need their token to log in. */
  requiresToken: boolean;
  /** The HTTP API needs the manager token. */
  requiresManagerToken: boolean;
}

/** No address is ever taken from the page's own URL: a link could then have tokens sent to a stranger. */
export async function loadServerSettings(): Promise<ServerSettings> {
  const settings = await (await fetch("settings.json")).json();
  const resolve = (plain: string, secure: string) =>
    ((location.protocol === "https:" && secure) || plain).replace("{host}", location.hostname);
  return {
    wsUrl: resolve(settings.ws_url, settings.wss_url),
    apiUrl: resolve(settings.api_url, settings.https_api_url),
    requiresToken: settings.wants_token,
    requiresManagerToken: settings.wants_manager_token,
  };
}
