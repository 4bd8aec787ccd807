// Server addresses and login requirements. A real app gets the address from its backend, which calls GET /route.

export interface ServerSettings {
  wsUrl: string;
  /** The URL of the client API. Empty if that API is disabled. */
  apiUrl: string;
  /** Whether users need a token to log in. */
  requiresToken: boolean;
  /** The claim of a JWT that holds the uid. Null if the token cannot be a JWT. */
  uidClaim: string | null;
  /** The reactions that users may set. */
  reactions: string[];
}

/**
 * Loads the settings from the server that served this page. Addresses are never read from the query string, because a
 * malicious link could then send tokens to an attacker.
 */
export async function loadServerSettings(): Promise<ServerSettings> {
  const settings = await (await fetch("settings.json")).json();
  const resolve = (plain: string, secure: string) =>
    ((location.protocol === "https:" && secure) || plain).replace("{host}", location.hostname);
  return {
    wsUrl: resolve(settings.ws_url, settings.wss_url),
    apiUrl: resolve(settings.client_api_url, settings.https_client_api_url),
    requiresToken: settings.wants_token,
    uidClaim: settings.uid_claim,
    reactions: settings.reactions,
  };
}
