// Content of the registry that the browser looks at.
"use strict";

const assert = require("node:assert/strict");
const { execFileSync } = require("node:child_process");

const { SPINE_BIN, SPINE_GRPC, SPINE_URL } = process.env;
/** Text that leaves an attribute and a text area, and makes an element that no page has. */
const MARKUP = `"'></textarea><img src=x onerror=alert(1)>`;
const TOKEN = "0b0f9d0c-6c0e-4f0b-9d5e-3c1f6f1c2a77";

/** Sends a request to Consul's API, and returns the body of the response. */
async function call(method, path, content) {
  const body = typeof content === "object" ? JSON.stringify(content) : content;
  const response = await fetch(`${SPINE_URL}/v1/${path}`, { method, body, headers: { "X-Consul-Token": TOKEN } });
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
  await put("config", { Kind: "service-intentions", Name: "photo", Sources: [{ Name: "web", Action: "allow", Description: MARKUP }] });

  const session = JSON.parse(await put("session/create", { Name: MARKUP }));
  await put(`kv/${encodeURIComponent(MARKUP)}`, `earlier ${MARKUP}`);
  await put(`kv/${encodeURIComponent(MARKUP)}?acquire=${session.ID}`, MARKUP);

  spine("governance", "mode", "writes");
  await put("acl/bootstrap", { BootstrapSecret: TOKEN });
  await put("acl/token", { Description: MARKUP });
  spine("governance", "init", "--out", "keys");
  spine("authority", "add", "root", "--root", "--key", "keys/root.pub");
  const grant = spine("grant", "issue", "--authority", "keys/root.key", "--subject", MARKUP, "--write", "key:app/", "--ttl", "1h");
  spine("kv", "put", "app/size", "small", "--token", grant);
  return { grant };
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

module.exports = { MARKUP, TOKEN, call, fill, put, register, registerMany, spine };
