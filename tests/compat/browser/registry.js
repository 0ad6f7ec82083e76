// Content of the registry that the browser looks at.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");

const { SPINE_BIN, SPINE_GRPC, SPINE_URL } = process.env;
/** Text that leaves an attribute and a text area, and makes an element that no page has. */
const MARKUP = `"'></textarea><img src=x onerror=alert(1)>`;
const TOKEN = "0b0f9d0c-6c0e-4f0b-9d5e-3c1f6f1c2a77";

/** Sends a request to Consul's API, and returns the body of the response. */
async function call(method, path, content, token = TOKEN) {
  const body = typeof content === "object" ? JSON.stringify(content) : content;
  const response = await fetch(`${SPINE_URL}/v1/${path}`, { method, body, headers: { "X-Consul-Token": token } });
  const text = await response.text();
  assert(response.ok, `${path}: ${text}`);
  return text;
}

const put = (path, content) => call("PUT", path, content);

const spine = (...words) =>
  execFileSync(SPINE_BIN, words, { encoding: "utf8", env: { SPINE_ADDR: SPINE_GRPC, SPINE_TOKEN: TOKEN, XDG_CACHE_HOME: process.cwd() } }).trim();

function register(service, { node = "host-1", status = "passing", version = "v1", text = "eu-west" } = {}) {
  return put("catalog/register", {
    Node: node,
    Address: "10.0.0.1",
    NodeMeta: { zone: text },
    Service: { Service: service, Port: 8001, Tags: ["http", text], Meta: { version, zone: text } },
    Check: { CheckID: service, ServiceID: service, Name: text, Status: status, Notes: text, Output: `${status}: ${text}` },
  });
}

/** Stores three services and one of everything else, with markup in each field that takes it. */
async function fill() {
  await register("photo");
  await register("photo", { node: "host-2", status: "warning", version: "v2" });
  await register("web");
  await register(MARKUP, { node: MARKUP, status: "critical", version: MARKUP, text: MARKUP });
  spine("split", "photo", "v1=80", "v2=20", "--protocol", "http");
  const Permissions = [{ Action: "allow", HTTP: { PathRegex: MARKUP, Methods: ["GET"] } }];
  const Sources = [{ Name: "web", Action: "allow", Description: MARKUP }, { Name: "batch", Permissions }];
  await put("config", { Kind: "service-intentions", Name: "photo", Sources });

  const session = JSON.parse(await put("session/create", { Name: MARKUP }));
  await put(`kv/${encodeURIComponent(MARKUP)}`, `earlier ${MARKUP}`);
  await put(`kv/${encodeURIComponent(MARKUP)}?acquire=${session.ID}`, MARKUP);

  spine("governance", "mode", "writes");
  await put("acl/bootstrap", { BootstrapSecret: TOKEN });
  await put("acl/policy", { Name: "readers", Description: MARKUP, Rules: `key_prefix ${JSON.stringify(MARKUP)} { policy = "read" }` });
  await put("acl/token", { Description: MARKUP, Policies: [{ Name: "readers" }] });
  spine("secret", "put", "photo/database", "hunter2");
  spine("governance", "init", "--out", "keys");
  spine("authority", "add", "root", "--root", "--key", "keys/root.pub");
  const grant = spine("grant", "issue", "--authority", "keys/root.key", "--subject", MARKUP, "--write", "key:app/", "--ttl", "1h");
  spine("kv", "put", "app/size", "small", "--token", grant);
  // A walk follows the link to the key that has changed last.
  await put(`kv/${encodeURIComponent(MARKUP)}`, `later ${MARKUP}`);
  return { grant };
}

/** Creates a management token with a description. Returns its secret. */
const tokenOf = async (Description) => JSON.parse(await put("acl/token", { Description, Policies: [{ Name: "global-management" }] })).SecretID;

/** Registers an instance with a sidecar, each with a check that passes. */
async function registerMeshed(token, service, number, { version = "v1", upstreams = [] } = {}) {
  const [ID, Node, Address] = [`${service}-${number}`, `web${number}`, `10.0.1.${number}`];
  const Upstreams = upstreams.map((DestinationName, at) => ({ DestinationName, LocalBindPort: 9000 + at }));
  const Proxy = { DestinationServiceName: service, DestinationServiceID: ID, LocalServicePort: 8080, Upstreams };
  const sidecar = { ID: `${ID}-sidecar-proxy`, Service: `${service}-sidecar-proxy`, Kind: "connect-proxy", Port: 21000, Proxy };
  for (const Service of [{ ID, Service: service, Port: 8080 }, sidecar]) {
    const Check = { CheckID: Service.ID, ServiceID: Service.ID, Name: "HTTP /health", Status: "passing", Output: "200 OK" };
    await call("PUT", "catalog/register", { Node, Address, Service: { ...Service, Meta: { version } }, Check }, token);
  }
}

/** Reports the result of the check of an instance or sidecar that `registerMeshed` made. */
function report(id, Status, Output) {
  const number = id.match(/\d+/)[0];
  const Check = { CheckID: id, ServiceID: id, Name: "HTTP /health", Status, Output };
  return put("catalog/register", { Node: `web${number}`, Address: `10.0.1.${number}`, Check });
}

/** Plays a canary release of `checkout` that fails. Returns the token of an operator. */
async function releaseCanary() {
  const [bot, operator] = [await tokenOf("deploy-bot"), await tokenOf("on-call")];
  await put("config", { Kind: "proxy-defaults", Name: "global", Config: { protocol: "http" } });
  await registerMeshed(bot, "storefront", 1, { upstreams: ["checkout"] });
  await registerMeshed(bot, "reports", 2, { upstreams: ["checkout"] });
  await registerMeshed(bot, "payments", 3);
  for (const number of [1, 2, 3]) await registerMeshed(bot, "checkout", number, { upstreams: ["payments"] });
  const allow = (Name, ...Sources) => call("PUT", "config", { Kind: "service-intentions", Name, Sources }, operator);
  await allow("payments", { Name: "checkout", Action: "allow" });
  await allow("checkout", { Name: "storefront", Action: "allow" }, { Name: "reports", Action: "deny" });
  await registerMeshed(bot, "checkout", 4, { version: "v2", upstreams: ["payments"] });
  spine("split", "checkout", "v1=80", "v2=20", "--token", bot);
  await report("checkout-4", "critical", "503 Service Unavailable: no connection to the database");
  return operator;
}

/** Registers numbered services. Each hundredth one fails. */
async function registerMany(count) {
  let next = 0;
  const client = async () => {
    while (next < count) {
      const number = next++;
      await register(`service-${number}`, { node: `rack-${number % 20}`, status: number % 100 ? "passing" : "critical" });
    }
  };
  await Promise.all(Array.from({ length: 32 }, client));
}

module.exports = { MARKUP, TOKEN, call, fill, put, register, registerMany, releaseCanary, report, spine };
