// Server addresses and login requirements. A real app gets the address from its backend, which calls GET /route.

import type { Feature } from "../../client/src";
import { IdentityProvider } from "./oidc";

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
  features: Feature[];
  hasSearch: boolean;
  /** The base URL of the links to attachments. Null without a bucket. */
  filesUrl: string | null;
  /** Null if users enter their token themselves. */
  provider: IdentityProvider | null;
}

/**
 * Loads the settings from the server that served this page. Addresses are never read from the query string, because a
 * malicious link could then send tokens to an attacker.
 */
export async function loadServerSettings(): Promise<ServerSettings> {
  const settings = await (await fetch("settings.json")).json();
  const resolve = (plain: string, secure: string) =>
    ((location.protocol === "https:" && secure) || plain).replace("{host}", location.hostname);
  const { oidc } = settings;
  return {
    wsUrl: resolve(settings.ws_url, settings.wss_url),
    apiUrl: resolve(settings.client_api_url, settings.https_client_api_url),
    requiresToken: settings.wants_token,
    uidClaim: settings.uid_claim,
    reactions: settings.reactions,
    features: settings.features,
    hasSearch: settings.search,
    filesUrl: settings.files_url,
    provider: oidc && new IdentityProvider(oidc.issuer, { client_id: oidc.client_id }, settings.uid_claim),
  };
}
