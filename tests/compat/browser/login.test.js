// People log in at a real OIDC provider: to the UI, the command line and Consul's API. The tests run in order.
"use strict";

const assert = require("node:assert/strict");
const { execFile, execSync } = require("node:child_process");
const { once } = require("node:events");
const fs = require("node:fs");
const net = require("node:net");
const path = require("node:path");
const { text } = require("node:stream/consumers");
const { after, before, test } = require("node:test");
const { chromium, request } = require("playwright-core");
const { CLIENT_SECRET, startProvider } = require("./provider");
const { TOKEN, call, put, spine } = require("./registry");
const { DESKTOP, inspect } = require("./walk");

const { SPINE_BIN, SPINE_GRPC, SPINE_URL } = process.env;
const [UI_CALLBACK, COMMAND_CALLBACK] = [`${SPINE_URL}/ui/oidc/callback`, "http://localhost:8550/oidc/callback"];
/** Gets the addresses that commands give to `$BROWSER`. */
const desktop = net.createServer();
let browser, page, provider;

const click = (name) => page.getByRole("link", { name, exact: true }).click();
const see = (words) => page.getByText(words).first().waitFor();
/** Number of people with a token. All logins of one person with the same rights count once. */
const logins = async () => JSON.parse(await call("GET", "acl/tokens?authmethod=corp")).length;
const contextToken = () => fs.readFileSync("laptop/.config/spine/contexts/prod/token", "utf8").trim();
const post = (route, body) => fetch(`${SPINE_URL}/v1/acl/${route}`, { method: "POST", body: JSON.stringify(body) });

/** Opens an address without the cookies of earlier visits. */
async function open(address) {
  await page.context().clearCookies();
  await page.goto(address);
}

/** Logs a person in at the provider, without a browser. Returns the callback, which nobody has visited yet. */
async function callbackOf(begun, person) {
  const client = await request.newContext({ maxRedirects: 0 });
  let address = new URL(begun);
  while (address.origin === provider.issuer) {
    if (address.pathname.startsWith("/interaction/")) address.search = person;
    address = new URL((await client.get(address.href)).headers().location, address);
  }
  await client.dispose();
  return address;
}

/** Runs a command on a person's laptop. `ended` has its exit code and its output. */
function start(...words) {
  const env = { HOME: path.resolve("laptop"), BROWSER: path.resolve("browser") };
  let child;
  const ended = new Promise((resolve) => {
    child = execFile(SPINE_BIN, words, { env, timeout: 60_000 }, (error, out, err) => resolve({ code: error ? error.code : 0, out, err }));
  });
  return { child, ended };
}

const laptop = (...words) => start(...words).ended;

/** Starts `spine login`, and returns the address that it opens. */
async function startLogin(...options) {
  const { ended } = start("login", ...options);
  const opened = once(desktop, "connection").then(([socket]) => text(socket));
  return { ended, address: await Promise.race([opened, ended.then(({ err }) => assert.fail(err))]) };
}

async function commandLogin(person, ...options) {
  const { ended, address } = await startLogin(...options);
  await fetch(await callbackOf(address, person));
  return ended;
}

function assertFails({ code, err }, reason) {
  assert.match(err, reason);
  assert.notEqual(code, 0);
}

function setSecret(secret) {
  fs.writeFileSync("secret", `${secret}\n`);
  spine("auth-method", "write", "corp", "--merge", "--client-secret-file", "secret");
}

before(async () => {
  browser = await chromium.launch({ executablePath: execSync("command -v chromium").toString().trim() });
  page = await browser.newPage({ baseURL: SPINE_URL, viewport: DESKTOP });
  provider = await startProvider([UI_CALLBACK, COMMAND_CALLBACK]);
  desktop.listen("desktop.sock");
  fs.writeFileSync("browser", `#!${process.execPath}\nrequire("net").connect("desktop.sock").end(process.argv[2]);`, { mode: 0o755 });
  fs.writeFileSync("secret", `${CLIENT_SECRET}\n`);

  spine("governance", "mode", "writes");
  await put("acl/bootstrap", { BootstrapSecret: TOKEN });
  spine("governance", "mode", "all");
  await put("kv/app/size", "small");
  spine(...`auth-method write corp --type oidc --display-name Example --oidc-discovery-url ${provider.issuer} --client-id spine
    --client-secret-file secret --scope email,groups --list-claim groups --ui-url ${SPINE_URL}`.split(/\s+/));
  for (const [group, access] of [["ops", "write"], ["readers", "read"]]) {
    await put("acl/policy", { Name: group, Rules: `key_prefix "app/" { policy = "${access}" }` });
    spine("binding-rule", "write", "--method", "corp", "--selector", `${group} in list.groups`, "--bind-type", "policy", "--bind-name", group);
  }
  await laptop("context", "add", "prod", "--addr", SPINE_GRPC, "--login", "corp");
});

after(() => {
  desktop.close();
  provider.stop();
  return browser.close();
});

test("a person logs in to the UI, changes a key under her name, and logs out", async () => {
  await open("/ui/dc1/kv/app/size/edit");
  await inspect(page, "oidc/login");
  await click("Log in with Example");
  await click("ann");
  await page.locator("textarea").fill("large");
  assert.match(await page.locator("header").innerText(), /corp\/ann@example.net/);
  await Promise.all([page.waitForEvent("load"), page.getByRole("button", { name: "Save" }).click()]);
  assert.equal(await call("GET", "kv/app/size?raw"), "large");
  assert.equal(await logins(), 1);

  await page.getByRole("button", { name: "Log out" }).click();
  await see("Log in with Example");
  assert.equal(await logins(), 0);
  assert.match(spine("audit", "--key", "app/size"), /corp\/ann@example.net/);
});

test("a login that begins under another host name moves to that of the method", async () => {
  await open(`${SPINE_URL.replace("127.0.0.1", "localhost")}/ui/dc1/login`);
  await click("Log in with Example");
  await click("bob");
  await page.waitForURL(`${SPINE_URL}/ui/dc1/**`);
  await see("corp/bob@example.net");
});

test("a person with an unverified address is named by the subject", async () => {
  await open("/ui/dc1/login");
  await click("Log in with Example");
  await click("tom");
  await see("corp/tom");
});

test("the UI says why it refuses a person, and still takes a token", async () => {
  const count = await logins();
  for (const [person, reason] of [["eve", "no binding rule"], ["max", 'left the claim "groups" out'], ["cancel", "access_denied"]]) {
    await open("/ui/dc1/login?next=kv/app/size/edit");
    await click("Log in with Example");
    await click(person);
    await see(reason);
  }
  assert.equal(await logins(), count);
  await page.getByLabel("Token or grant").fill(TOKEN);
  await page.getByRole("button", { name: "Log in" }).click();
  await page.locator("textarea").waitFor();
});

test("a callback works only unchanged, in the browser that has begun the login, and once", async () => {
  const begun = await page.request.get("/ui/oidc/begin?method=corp", { maxRedirects: 0 });
  const callback = await callbackOf(begun.headers().location, "ann");
  const [cookies, count] = [await page.context().cookies(), await logins()];
  await open(callback.href);
  await see("another browser or program has begun this login");
  await page.context().addCookies(cookies);
  for (const [name, reason] of [["state", "hasn't begun that login"], ["iss", "comes from another provider"]]) {
    await page.goto(callback.href.replace(`${name}=`, `${name}=AAAA`));
    await see(reason);
  }
  await page.goto(callback.href);
  await page.waitForURL("/ui/dc1/**");
  await page.context().addCookies(cookies);
  await page.goto(callback.href);
  await see("invalid_grant");
  assert.equal(await logins(), count + 1);
});

test("spine login gives a context the rights of the person's groups, until the logout", async () => {
  assertFails(await laptop("kv", "get", "app/size"), /run `spine login`/);
  assertFails(await commandLogin("eve"), /no binding rule/);

  const { ended, address } = await startLogin();
  await open(address);
  await click("bob");
  await see("Go back to your terminal");
  const until = (await ended).out.match(/^logged in as bob@example.net until (.*)/)[1];
  assert.equal(Math.round((Date.parse(until) - Date.now()) / 3_600_000), 8);
  assert.equal((await laptop("kv", "get", "app/size")).out.trim(), "large");
  assertFails(await laptop("kv", "put", "app/size", "huge"), /corp\/bob@example.net/);

  const token = contextToken();
  assert.equal((await laptop("logout")).code, 0);
  assertFails(await laptop("kv", "get", "app/size", "--token", token), /no such token/);
  assertFails(await laptop("kv", "get", "app/size"), /run `spine login`/);
});

test("spine login --explain shows each rule's verdict, whatever else reaches its port", async () => {
  const { ended, address } = await startLogin("--explain");
  const callback = await callbackOf(address, "bob");
  // Browsers open connections ahead of time.
  const early = net.connect(8550, "127.0.0.1");
  await once(early, "connect");
  assert.equal((await fetch("http://127.0.0.1:8550/oidc/callback?state=other&code=other")).status, 404);
  early.write(`GET ${callback.pathname}${callback.search} HTTP/1.1\r\n\r\n`);
  assert.match(await text(early), /Go back to your terminal/);
  assert.match((await ended).out, /"staff"[^]*yes: readers in list.groups[^]*no: ops in list.groups/);
  assert.equal(contextToken(), "");
});

test("spine login --no-browser takes the code that the UI shows", async () => {
  const { child, ended } = start("login", "--no-browser");
  const address = await new Promise((resolve, reject) => {
    let printed = "";
    child.stderr.on("data", (piece) => (printed += piece).includes("Paste") && resolve(printed.match(/http\S+/)[0]));
    ended.then(({ err }) => reject(new Error(err)));
  });
  await open(address);
  await click("ann");
  const [code, callback] = [await page.locator("pre").textContent(), page.url()];
  await inspect(page, "oidc/code");
  await page.goto(callback.replace("iss=", "iss=AAAA"));
  await see("comes from another provider");
  child.stdin.end(`${code}\n`);
  assert.match((await ended).out, /^logged in as ann@example.net/);
  assert.equal((await laptop("kv", "put", "app/colour", "red")).code, 0);
  const { AccessorID } = JSON.parse(await call("GET", "acl/token/self", undefined, contextToken()));
  for (const name of ["corp/ann@example.net", AccessorID]) assert.match(spine("audit", "--principal", name), /app\/colour/);
});

test("Consul's two calls make a token, and the ID token is no credential", async () => {
  const login = { AuthMethod: "corp", ClientNonce: "nonce" };
  assert.equal((await post("oidc/auth-url", { ...login, RedirectURI: "http://localhost:1/oidc/callback" })).status, 403);
  const { AuthURL } = await (await post("oidc/auth-url", { ...login, RedirectURI: COMMAND_CALLBACK })).json();
  const { searchParams } = await callbackOf(AuthURL, "bob");
  const callback = { ...login, State: searchParams.get("state"), Code: searchParams.get("code") };
  assert.equal((await post("oidc/callback", { ...callback, ClientNonce: "other" })).status, 403);
  const token = await (await post("oidc/callback", callback)).json();
  assert.deepEqual([token.AuthMethod, token.Policies.map(({ Name }) => Name)], ["corp", ["readers"]]);
  assert.equal(await call("GET", "kv/app/size?raw", undefined, token.SecretID), "large");

  const idToken = provider.idTokens.at(-1);
  assert.match(await (await post("login", { AuthMethod: "corp", BearerToken: idToken })).text(), /is for browsers/);
  assertFails(await laptop("kv", "get", "app/size", "--token", idToken), /no auth method/);
});

test("a provider that offers both ways may take the client's secret only in the form", async () => {
  provider.wantsSecretInForm = true;
  const { code, err } = await commandLogin("bob");
  provider.wantsSecretInForm = false;
  assert.equal(code, 0, err);
  await laptop("logout");
});

test("one command names what stems from a person, and ends it", async () => {
  await put("acl/policy", { Name: "admins", Rules: 'acl = "write"' });
  spine("binding-rule", "write", "--method", "corp", "--selector", "admins in list.groups", "--bind-type", "policy", "--bind-name", "admins");
  assert.equal((await commandLogin("ida")).code, 0);
  const made = (await laptop("token", "write", "--description", "bot", "--policy", "ops")).out.trim();
  const { err } = await laptop("identity", "revoke", "person", "corp/ida@example.net", "--token", TOKEN);
  assert.match(err, /corp\/ida has made the token .*"bot"[^]*revoke person corp\/ida --end-tokens/);
  assertFails(await laptop("kv", "get", "app/size"), /no such token/);
  assert.match(spine("identity", "revoke", "person", "corp/ida", "--end-tokens"), /deleted the token .*"bot"/);
  assertFails(await laptop("kv", "get", "app/size", "--token", made), /no such token/);
  assert.equal((await commandLogin("ann")).code, 0);
});

test("nobody reads the client secret, and it goes to no other provider", async () => {
  const method = JSON.parse(await call("GET", "acl/auth-method/corp"));
  assert.equal(method.Config.OIDCClientSecret, "<hidden>");
  assert.doesNotMatch(spine("auth-method", "read", "corp") + spine("audit", "-o", "json"), /s3cr3t/);
  assertFails(await laptop("secret", "get", "spine/auth-method/corp", "--token", TOKEN), /client secret/);
  const moved = { ...method, Config: { ...method.Config, OIDCDiscoveryURL: `${provider.issuer}/other` } };
  await assert.rejects(put("acl/auth-method/corp", moved), /give OIDCClientSecret again/);
});

test("a wrong client secret is named, and a change of the method ends the logins that are under way", async () => {
  setSecret("wrong");
  assertFails(await commandLogin("ann"), /invalid_client.*the client secret of the auth method\n$/);
  setSecret(CLIENT_SECRET);
  await open("/ui/oidc/begin?method=corp");
  // This writes `<hidden>` back, which must keep the secret.
  await put("acl/auth-method/corp", { ...JSON.parse(await call("GET", "acl/auth-method/corp")), Description: "changed" });
  await click("ann");
  await see("the auth method has changed meanwhile");
  await click("Log in with Example");
  await see("corp/ann@example.net");
});

test("an address that differs from the provider's own by a slash is refused before the login", async () => {
  spine(...`auth-method write slash --type oidc --oidc-discovery-url ${provider.issuer}/ --client-id spine`.split(" "));
  assertFails(await laptop("login", "--method", "slash"), /^error: the OIDC provider calls itself/);
});

test("a provider that is down is named, and tokens keep working", async () => {
  const { ended, address } = await startLogin();
  const callback = await callbackOf(address, "ann");
  provider.stop();
  await fetch(callback);
  assertFails(await ended, new RegExp(`the OIDC provider ${provider.issuer}`));
  assert.equal((await laptop("kv", "put", "app/colour", "blue")).code, 0);
});

test("the client secret is deleted with its method", () => {
  assert.match(spine("secret", "list"), /spine\/auth-method\/corp/);
  spine("auth-method", "delete", "corp");
  assert.doesNotMatch(spine("secret", "list"), /spine\/auth-method\/corp/);
});
