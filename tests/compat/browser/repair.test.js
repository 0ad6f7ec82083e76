// Each repair: without the right to it, from another origin, by its button, and by the command that it prints.
"use strict";

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const { once } = require("node:events");
const http = require("node:http");
const path = require("node:path");
const { after, before, test } = require("node:test");
const { chromium } = require("playwright-core");
const { MARKUP, TOKEN, call, fill, put, releaseCanary, report, spine } = require("./registry");
const { DESKTOP, inspect } = require("./walk");

const { SPINE_BIN, SPINE_GRPC, SPINE_URL } = process.env;
/** Another origin on the same site, so the browser sends the login's cookie with its forms. */
const other = http.createServer((_, response) => response.setHeader("content-type", "text/html").end("<body>"));
let accessor, browser, operator, reader, revoked;

const read = async (route) => JSON.parse(await call("GET", route));
const isInMaintenance = async (node) => (await call("GET", `health/node/${encodeURIComponent(node)}`)).includes("_maintenance");
const mayCall = async (source) => (await read(`connect/intentions/check?source=${source}&destination=checkout`)).Allowed;
const isRefused = (credential) => call("PUT", "kv/app/probe", "1", credential).then(() => false, () => true);
const press = (page, name) => Promise.all([page.waitForEvent("load"), page.getByRole("button", { name, exact: true }).click()]);
const offer = (within, name) => within.getByRole("link", { name, exact: true }).first();
const inRow = (row, name) => (page) => offer(page.getByRole("row", { name: row }), name);
const recordsOfOperator = () => spine("audit", "--principal", accessor, "-o", "json").split("\n");

async function logIn(credential) {
  const page = await browser.newPage({ baseURL: `${SPINE_URL}/ui/dc1/`, viewport: DESKTOP });
  await page.goto("login");
  await page.getByLabel("Token or grant").fill(credential);
  await press(page, "Log in");
  return page;
}

/** Sends a copy of a form from the open page, and returns the status of the response. */
async function sendCopy(page, copy) {
  const [answer, loaded] = [page.waitForResponse((it) => it.request().method() === "POST"), page.waitForEvent("load")];
  await page.evaluate(({ address, fields }) => {
    const form = Object.assign(document.createElement("form"), { method: "post", action: address });
    form.append(...fields.map(([name, value]) => Object.assign(document.createElement("input"), { name, value })));
    setTimeout(() => document.body.appendChild(form).submit());
  }, copy);
  await loaded;
  return (await answer).status();
}

async function failTogether() {
  const ids = Array.from({ length: 24 }, (_, number) => `worker-${number}`);
  // A failure that a program reports itself isn't held.
  await Promise.all(ids.map((ID) => put("agent/service/register", { ID, Name: "worker", Check: { TTL: "2s", Status: "passing" } })));
  await Promise.all(ids.map((id) => put(`agent/check/pass/service:${id}`)));
  await operator.goto("services");
  await operator.getByText(`${ids.length} failed instances`).waitFor();
}

/** `cause` makes the problem. `find` gives the button on the page `at`. */
const REPAIRS = {
  "drain-instance": {
    cause: async () => (await isInMaintenance("web4")) && spine("maint", "delete", "checkout-4"),
    at: "services/checkout",
    find: (page) => offer(page, "Drain…"),
    effect: "keeps 3 of 3 healthy instances",
    button: "Drain",
    record: "maintenance/web4/checkout-4",
    isDone: () => isInMaintenance("web4"),
  },
  "end-instance": {
    cause: () => spine("maint", "write", "checkout-4", "--reason", "new disk"),
    at: "overview",
    find: (page) => offer(page, "End maintenance…"),
    effect: "new disk",
    button: "End the maintenance",
    record: "maintenance/web4/checkout-4",
    isDone: async () => !(await isInMaintenance("web4")),
  },
  "drain-node": {
    cause: async () => (await isInMaintenance("web3")) && spine("maint", "delete", "--node", "web3"),
    at: "nodes/web3",
    find: (page) => offer(page, "Drain the node…"),
    effect: "payments will have no healthy instance",
    button: "Drain",
    record: "maintenance/web3",
    isDone: () => isInMaintenance("web3"),
  },
  "end-node": {
    cause: () => spine("maint", "write", "--node", MARKUP, "--reason", MARKUP),
    at: `nodes/${encodeURIComponent(MARKUP)}`,
    find: (page) => offer(page, "End maintenance…"),
    effect: MARKUP,
    button: "End the maintenance",
    record: "maintenance/",
    isDone: async () => !(await isInMaintenance(MARKUP)),
  },
  split: {
    cause: () => spine("split", "checkout", "v1=80", "v2=20"),
    at: "services/checkout",
    find: (page) => offer(page, "Shift this traffic…"),
    effect: "20% → 0%",
    button: "Change the split",
    record: "service-splitter/checkout",
    isDone: async () => (await read("config/service-splitter/checkout")).Splits[0].Weight === 100,
  },
  allow: {
    cause: () => spine("intention", "write", "reports", "checkout", "--deny", "--description", MARKUP),
    at: "services/checkout",
    find: inRow(/^reports/, "Allow…"),
    effect: "from reports to checkout",
    button: "Allow the calls",
    record: "service-intentions/checkout",
    isDone: () => mayCall("reports"),
  },
  deny: {
    cause: () => spine("intention", "write", "storefront", "checkout", "--allow"),
    at: "intentions",
    find: inRow(/^storefront/, "Deny…"),
    effect: "their calls will be denied",
    button: "Deny the calls",
    record: "service-intentions/checkout",
    isDone: async () => !(await mayCall("storefront")),
  },
  token: {
    async cause() {
      revoked = JSON.parse(await put("acl/token", { Description: "leaked", Policies: [{ Name: "global-management" }] })).SecretID;
    },
    at: "access",
    find: inRow(/leaked/, "Revoke…"),
    effect: "can't be undone",
    button: "Revoke the token",
    record: "token/",
    isDone: () => isRefused(revoked),
  },
  grant: {
    async cause() {
      revoked = spine("grant", "issue", "--authority", "keys/root.key", "--subject", "lost", "--write", "key:app/", "--ttl", "1h");
      await isRefused(revoked);
    },
    at: "access",
    find: inRow(/^active.* lost /, "Revoke…"),
    effect: "narrowed from it",
    button: "Revoke the grant",
    record: "revocation/",
    isDone: () => isRefused(revoked),
  },
  hold: {
    cause: failTogether,
    at: "services",
    find: (page) => offer(page, "Release the hold…"),
    effect: "worker will have no healthy instance",
    button: "Release the hold",
    record: "hold",
    isDone: async () => (await read("health/service/worker?passing")).length === 0,
  },
};

before(async () => {
  await once(other.listen(0, "127.0.0.1"), "listening");
  browser = await chromium.launch({ executablePath: execSync("command -v chromium").toString().trim() });
  await fill();
  const secret = await releaseCanary();
  accessor = JSON.parse(await call("GET", "acl/token/self", undefined, secret)).AccessorID;
  operator = await logIn(secret);
  reader = await logIn(JSON.parse(await put("acl/token", { Policies: [{ Name: "builtin/global-read-only" }] })).SecretID);
});
after(async () => {
  await browser.close();
  other.close();
});

for (const [name, { cause, at, find, effect, button, record, isDone }] of Object.entries(REPAIRS)) {
  const preview = async () => {
    await cause();
    await operator.goto(at);
    await Promise.all([operator.waitForEvent("load"), find(operator).click()]);
    await operator.locator("main").getByText(effect).first().waitFor();
  };

  test(name, async () => {
    await preview();
    await inspect(operator, `repair/${name}`);
    const fields = await operator.locator("form.change").evaluate((form) => [...new FormData(form)]);
    const copy = { address: operator.url(), fields };

    assert.equal((await reader.goto(at)).status(), 200);
    assert.equal(await reader.locator("a[href*='/repair/']").count(), 0);
    assert.equal((await reader.goto(copy.address)).status(), 403);
    assert.equal(await sendCopy(reader, copy), 403);
    await operator.goto(`http://127.0.0.1:${other.address().port}/`);
    assert.equal(await sendCopy(operator, copy), 403);
    await operator.getByText("Another site has sent this form").waitFor();
    assert.equal(await isDone(), false);

    const records = recordsOfOperator().length;
    await operator.goto(copy.address);
    await press(operator, button);
    assert.equal(await isDone(), true);
    assert.equal(await sendCopy(operator, copy), 422, "a second click does nothing");
    const [added, ...others] = recordsOfOperator().slice(records);
    assert(added.includes(record) && others.length === 0, added);

    await preview();
    assert.equal(await isDone(), false);
    const env = { PATH: path.dirname(SPINE_BIN), SPINE_ADDR: SPINE_GRPC, SPINE_TOKEN: TOKEN, XDG_CACHE_HOME: process.cwd() };
    execSync(await operator.locator("pre").textContent(), { env });
    assert.equal(await isDone(), true);
  });
}

test("the revocation of the visitor's own grant has a warning", async () => {
  const grant = spine("grant", "issue", "--authority", "keys/root.key", "--subject", "visitor", "--write", "governance", "--ttl", "1h");
  for (const [page, warnings] of [[await logIn(grant), 1], [operator, 0]]) {
    await page.goto("access");
    await Promise.all([page.waitForEvent("load"), inRow(/^active.* visitor /, "Revoke…")(page).click()]);
    await page.getByRole("button", { name: "Revoke the grant" }).waitFor();
    assert.equal(await page.getByText("this may end your login").count(), warnings);
  }
});

test("a changed key appears in the timeline, and a share says why it has no instance", async () => {
  await operator.goto("services/checkout");
  await put("kv/config/checkout/settings.json", "{}");
  await offer(operator.locator(".feed"), "config/checkout/settings.json").waitFor();
  await inspect(operator, "repair/service");
  await operator.goto("overview");
  await offer(operator.locator(".feed"), "config/checkout/settings.json").waitFor();
  await inspect(operator, "repair/overview");

  const Proxy = { DestinationServiceName: "photo", DestinationServiceID: "photo" };
  const Service = { Service: "photo-sidecar-proxy", Kind: "connect-proxy", Port: 21000, Proxy };
  await put("catalog/register", { Node: "host-1", Address: "10.0.0.1", Service });
  spine("maint", "write", "photo", "--node", "host-2");
  spine("split", "photo", "v1=80", "v2=10", "v3=10");
  await operator.goto("services/photo");
  assert.match(await operator.locator(".verdict").innerText(), /v1 80%[^]*sidecars[^]*v2 10%[^]*in maintenance[^]*v3 10%[^]*No instance matches/);
  await inspect(operator, "repair/shares");
  await operator.goto("overview");
  assert.match(await operator.locator(".verdict").innerText(), /photo is down: its split sends calls[^]*spine split photo --clear/);
  await operator.goto("repair/drain/web2");
  assert.equal(await operator.getByText("through the mesh will fail").count(), 0);
  spine("maint", "write", "checkout-1");
  await report("checkout-4", "passing", "200 OK");
  await operator.reload();
  await operator.getByText("No share of checkout will have a healthy instance").waitFor();
});
