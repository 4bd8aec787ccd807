// Login at an OpenID Connect provider: the authorization code flow with PKCE. The ID token is the user's JWT.

import * as oauth from "oauth4webapi";
import { t } from "./i18n";
import { PROVIDER_TIMEOUT_MS } from "./limits";
import type { Session } from "./session";

/** In the session storage while the user is at the provider. */
const ATTEMPT = "oidc attempt";
/** In the local storage while the provider probably knows the user. A new tab then goes there without a click. */
const SIGNED_IN = "oidc signed in";

const PAGE_URL = location.origin + location.pathname;

function navigate(endpoint: string, query: Record<string, string>) {
  const url = new URL(endpoint);
  Object.entries(query).forEach(([name, value]) => url.searchParams.set(name, value));
  location.assign(url);
}

export class IdentityProvider {
  constructor(
    private readonly issuer: string,
    private readonly client: oauth.Client,
    private readonly uidClaim: string,
  ) {}

  /** Leaves the page. The provider sends the user back, and `resume` then completes the login. */
  async signIn() {
    if (!isSecureContext) throw new Error(t("Open this page with https:// to sign in."));
    localStorage.removeItem(SIGNED_IN);
    const { authorization_endpoint, scopes_supported } = await this.discover();
    const [verifier, state] = [oauth.generateRandomCodeVerifier(), oauth.generateRandomState()];
    sessionStorage.setItem(ATTEMPT, JSON.stringify({ verifier, state, search: location.search }));
    navigate(authorization_endpoint!, {
      client_id: this.client.client_id,
      redirect_uri: PAGE_URL,
      response_type: "code",
      scope: scopes_supported?.includes("offline_access") ? "openid profile offline_access" : "openid profile",
      code_challenge: await oauth.calculatePKCECodeChallenge(verifier),
      code_challenge_method: "S256",
      state,
    });
  }

  /** Returns the new login if the user has just returned from the provider, and otherwise `stored`. */
  async resume(stored?: Session): Promise<Session | undefined> {
    const [url, attempt] = [new URL(location.href), JSON.parse(sessionStorage.getItem(ATTEMPT) ?? "null")];
    sessionStorage.removeItem(ATTEMPT);
    if (!attempt || !url.searchParams.has("state")) {
      if (!stored && localStorage.getItem(SIGNED_IN)) await this.signIn();
      return stored;
    }
    history.replaceState(null, "", PAGE_URL + attempt.search);
    const parties = [await this.discover(), this.client] as const;
    const code = oauth.validateAuthResponse(...parties, url, attempt.state);
    const grant = [oauth.None(), code, PAGE_URL, attempt.verifier] as const;
    const response = await oauth.authorizationCodeGrantRequest(...parties, ...grant, this.options);
    const tokens = await oauth.processAuthorizationCodeResponse(...parties, response, { requireIdToken: true });
    localStorage.setItem(SIGNED_IN, "1");
    const uid = String(oauth.getValidatedIdTokenClaims(tokens)![this.uidClaim]);
    return { uid, token: tokens.id_token!, refreshToken: tokens.refresh_token };
  }

  /** Returns new tokens. If the provider refuses, sends the user there to sign in again. */
  async refresh(refreshToken?: string) {
    if (refreshToken) {
      const parties = [await this.discover(), this.client] as const;
      const response = await oauth.refreshTokenGrantRequest(...parties, oauth.None(), refreshToken, this.options);
      const isRefused = [400, 401, 403].includes(response.status);
      const tokens = isRefused ? undefined : await oauth.processRefreshTokenResponse(...parties, response);
      if (tokens?.id_token) return { token: tokens.id_token, refreshToken: tokens.refresh_token ?? refreshToken };
    }
    await this.signIn();
    throw new Error(t("Your token has expired. Log in with a new one."));
  }

  /** Keeps new tabs from signing in without a click. */
  forget() {
    localStorage.removeItem(SIGNED_IN);
  }

  /** Leaves the page. Revokes the refresh token and ends the session at the provider, if it supports that. */
  async signOut(idToken: string, refreshToken?: string) {
    const provider = await this.discover().catch(() => undefined);
    if (refreshToken && provider?.revocation_endpoint) {
      await oauth.revocationRequest(provider, this.client, oauth.None(), refreshToken, this.options).catch(() => {});
    }
    const endpoint = provider?.end_session_endpoint;
    if (endpoint) navigate(endpoint, { id_token_hint: idToken, post_logout_redirect_uri: PAGE_URL });
    else location.assign(PAGE_URL);
  }

  private get options() {
    const signal = AbortSignal.timeout(PROVIDER_TIMEOUT_MS);
    return { signal, [oauth.allowInsecureRequests]: this.issuer.startsWith("http:") };
  }

  private async discover() {
    const issuer = new URL(this.issuer);
    const response = await oauth.discoveryRequest(issuer, this.options).catch(() => {
      throw new Error(t("The identity provider at {0} is unreachable.", this.issuer));
    });
    return oauth.processDiscoveryResponse(issuer, response);
  }
}
