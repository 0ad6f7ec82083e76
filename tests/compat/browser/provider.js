// A company's OIDC provider. It has another address than Spine, so the browser treats it as another site.
"use strict";

const { generateKeyPairSync } = require("node:crypto");
const { once } = require("node:events");
const http = require("node:http");

// It has characters that the header of a request must escape.
const CLIENT_SECRET = "s3cr3t+/=: %of-spine";
const PEOPLE = {
  ann: { email: "ann@example.net", groups: ["staff", "ops"] },
  bob: { email: "bob@example.net", groups: ["staff", "readers"] },
  ida: { email: "ida@example.net", groups: ["admins"] },
  eve: { email: "eve@example.net", groups: ["staff"] },
  // This person has typed the address of another one.
  tom: { email: "ann@example.net", email_verified: false, groups: ["staff", "readers"] },
  // Entra does this with more than 200 groups.
  max: { email: "max@example.net", _claim_names: { groups: "graph" }, _claim_sources: { graph: { endpoint: "https://example.net" } } },
};

/** Shows a link for each person. A click logs that person in. */
async function askPerson(provider, request, response) {
  const { params } = await provider.interactionDetails(request, response);
  const accountId = request.url.split("?")[1];
  if (!accountId) {
    const links = [...Object.keys(PEOPLE), "cancel"].map((name) => `<a href="?${name}">${name}</a>`);
    return response.setHeader("Content-Type", "text/html").end(links.join(" "));
  }
  if (accountId === "cancel") return provider.interactionFinished(request, response, { error: "access_denied" });
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

/** Starts the provider, with the client `spine`. Groups and addresses are only in its userinfo. */
async function startProvider(redirects) {
  const { Provider } = await import(require.resolve("oidc-provider"));
  const server = http.createServer().listen(0, "127.0.0.2");
  await once(server, "listening");
  const issuer = `http://127.0.0.2:${server.address().port}`;
  const provider = new Provider(issuer, {
    clients: [{ client_id: "spine", client_secret: CLIENT_SECRET, redirect_uris: redirects }],
    claims: { email: ["email", "email_verified"], groups: ["groups"] },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => structuredClone({ sub, ...PEOPLE[sub] }) }),
    jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
    pkce: { required: () => true },
    // Its own pages load a font from the internet.
    features: { devInteractions: { enabled: false } },
    renderError: (context, error) => (context.body = error),
  });
  const idTokens = [];
  provider.on("grant.success", (context) => idTokens.push(context.body.id_token));
  const answer = provider.callback();
  const running = { issuer, idTokens, wantsSecretInForm: false, stop: () => server.close().closeAllConnections() };
  server.on("request", (request, response) => {
    if (running.wantsSecretInForm && request.url === "/token" && request.headers.authorization) {
      return response.writeHead(401, { "Content-Type": "application/json" }).end('{"error": "invalid_client"}');
    }
    return request.url.startsWith("/interaction/") ? askPerson(provider, request, response) : answer(request, response);
  });
  return running;
}

module.exports = { CLIENT_SECRET, startProvider };
