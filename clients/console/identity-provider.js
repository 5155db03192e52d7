// Runs a real OpenID Connect provider on loopback. It has its own pages, because the built-in ones load remote fonts.

import { generateKeyPairSync } from "node:crypto";
import { once } from "node:events";
import http from "node:http";

import Provider from "oidc-provider";

export const DENIAL_TEXT = "<img src=x> is not assigned";

/** @type {Record<string, object>} */
const CLAIMS_BY_USER = {
  admin: { groups: [] },
  ann: { groups: ["platform"] },
  bob: { groups: ["readers", "admin"] },
  max: { groups: Array.from({ length: 300 }, (_, index) => `group-${index}`) },
  omitted: { _claim_names: { groups: "src1" }, _claim_sources: { src1: { endpoint: "https://groups.invalid/" } } },
  single: { groups: "wiki platform" },
  "8608eb7f": { groups: ["/ops/eu", "role:admin"], preferred_username: "admin" },
};
const LOGIN_PAGE = '<form><input name="user" aria-label="Account"><button>Continue</button></form>';
const LOGOUT_BUTTON = '<button form="op.logoutForm" name="logout" value="yes">Confirm logout</button>';

/**
 * @param {string} issuer a loopback URL with a free port
 * @param {import("oidc-provider").ClientMetadata[]} clients
 */
export async function startIdentityProvider(issuer, clients) {
  const { privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
  const provider = new Provider(issuer, {
    clients,
    jwks: { keys: [privateKey.export({ format: "jwk" })] },
    cookies: { keys: ["only for tests"] },
    pkce: { required: () => true },
    claims: { openid: ["sub", "groups", "preferred_username"] },
    ttl: { AccessToken: 600, AuthorizationCode: 600, Grant: 600, IdToken: 600, Interaction: 600, Session: 600 },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, ...CLAIMS_BY_USER[sub] }) }),
    renderError: (context, error) => {
      context.body = error;
    },
    features: {
      devInteractions: { enabled: false },
      rpInitiatedLogout: {
        logoutSource: (context, form) => {
          context.body = form + LOGOUT_BUTTON;
        },
      },
    },
  });
  const serveProtocol = provider.callback();
  const server = http.createServer((request, response) =>
    request.url?.startsWith("/interaction/")
      ? serveLogin(provider, request, response)
      : serveProtocol(request, response),
  );
  // On a slow machine, closing an idle connection could race with its next request.
  server.keepAliveTimeout = 0;
  await once(server.listen(Number(new URL(issuer).port), "127.0.0.1"), "listening");
  return server;
}

/**
 * @param {Provider} provider
 * @param {http.IncomingMessage} request
 * @param {http.ServerResponse} response
 */
async function serveLogin(provider, request, response) {
  const accountId = new URL(request.url ?? "", provider.issuer).searchParams.get("user");
  if (!accountId) return response.setHeader("content-type", "text/html").end(LOGIN_PAGE);
  const { params } = await provider.interactionDetails(request, response);
  const grant = new provider.Grant({ accountId, clientId: String(params.client_id) });
  grant.addOIDCScope("openid");
  const result = CLAIMS_BY_USER[accountId]
    ? { login: { accountId }, consent: { grantId: await grant.save() } }
    : { error: "access_denied", error_description: DENIAL_TEXT };
  return provider.interactionFinished(request, response, result);
}
