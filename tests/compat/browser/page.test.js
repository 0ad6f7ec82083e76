// An operator's visit of a registry that grows from 0 to 3,000 services. The tests run in order, on one server.
"use strict";

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const { after, afterEach, before, test } = require("node:test");
const { setTimeout: delay } = require("node:timers/promises");
const { chromium } = require("playwright-core");
const { MARKUP, TOKEN, call, fill, put, register, registerMany, releaseCanary, report, spine } = require("./registry");
const { DESKTOP, inspect, walk } = require("./walk");

const errors = [];
let browser, page, grant;

const open = (options) => browser.newPage({ baseURL: process.env.SPINE_URL, viewport: DESKTOP, ...options });
const link = (name) => page.getByRole("link", { name, exact: true }).first();
const see = (text) => page.locator("main").getByText(text).first().waitFor();
const listed = () => page.locator("tbody a").allTextContents();
const press = (name) => Promise.all([page.waitForEvent("load"), page.getByRole("button", { name }).click()]);

async function logIn(credential) {
  await page.goto("/ui/dc1/login");
  await page.getByLabel("Token or grant").fill(credential);
  await press("Log in");
}

before(async () => {
  browser = await chromium.launch({ executablePath: execSync("command -v chromium").toString().trim() });
  page = await open();
  page.on("pageerror", (error) => errors.push(error));
});
afterEach(() => assert.deepEqual(errors, []));
after(() => browser.close());

test("an empty registry shows a command that works", async () => {
  await walk(page, "0");
  await page.goto("/ui/");
  spine(...(await page.locator("pre").textContent()).split(" ").slice(1));
  await link("photo@127.0.0.1:8001").waitFor();
  await link("Services").click();
  await link("photo").click();
  await page.locator("summary").click();
  await page.locator("details").getByRole("link", { name: "photo@" }).click();
  await link("Deregister…").click();
  await press("Deregister");
  assert.deepEqual(JSON.parse(await call("GET", "catalog/service/photo")), []);
});

test("markup stays text on every page", async () => {
  ({ grant } = await fill());
  await logIn(TOKEN);
  const texts = await walk(page, "3");
  const kinds = "overview search acls-policies services services-x-instances services-x-instances-x nodes nodes-x intentions kv-x-view kv-x-edit kv-x-revision leases leases-x access events";
  assert.deepEqual(kinds.split(" ").filter((kind) => !texts[kind]?.includes(MARKUP)), []);
  assert.match(texts.secrets, /photo\/database/);
  for (const [name, path] of [["policy", "acls/policies/readers"], ["topology", `services/${encodeURIComponent(MARKUP)}/topology`]]) {
    await page.goto(`/ui/dc1/${path}`);
    await inspect(page, `3/${name}`);
    await see(MARKUP);
  }
});

test("Consul's link to a service shows its split and its callers", async () => {
  await page.goto("/ui/dc1/services/photo/instances");
  await inspect(page, "3/photo");
  assert.match(await page.locator("main").innerText(), /warning[^]*v1 80% · v2 20%\s+By the split[^]*host-2[^]*web/);
});

test("the pages tell which change broke a service, who may call it, and whether a server can be restarted", async () => {
  await logIn(await releaseCanary());
  assert.match(await page.locator("header").innerText(), /on-call/);
  await inspect(page, "canary/overview");
  await see("no connection to the database");
  await see("stops writes until it is back");
  await link("checkout").click();
  await see("1 of 4 instances is critical");
  assert.deepEqual(await page.locator(".verdict").getByText("no healthy instance").allTextContents(), ["v2 20%: no healthy instance"]);
  const [failure, cause] = await page.locator(".feed li").allInnerTexts();
  assert.match(failure, /checkout-4[^]*critical/);
  assert.match(cause, /deploy-bot[^]*80/);
  await page.getByRole("row", { name: /reports.*denied/ }).waitFor();
  await page.getByRole("row", { name: /storefront.*allowed/ }).waitFor();
  // The source of docs/images/service.png.
  await page.setViewportSize({ width: 1280, height: 900 });
  await page.screenshot({ path: `${process.env.SCREENSHOTS}/service.png` });
  await inspect(page, "canary/service");
  await link("Topology").click();
  await inspect(page, "canary/topology");
});

test("a failing sidecar counts for its service, and an opened row stays open", async () => {
  await page.goto("/ui/dc1/services/payments/instances");
  await page.locator("summary").click();
  await report("payments-3-sidecar-proxy", "critical", "connection refused");
  await page.locator("details[open]").getByText("connection refused").waitFor();
  await see("1 of 1 instance has a critical sidecar");
  await link("Services").click();
  await page.getByRole("row", { name: /^critical payments/ }).waitFor();
  assert.deepEqual((await listed()).filter((name) => name.includes("sidecar")), []);
  await inspect(page, "canary/services");
  await report("payments-3-sidecar-proxy", "passing", "200 OK");
});

test("an edit doesn't overwrite another one, and an earlier value can be restored", async () => {
  const stored = () => call("GET", "kv/app/size?raw");
  await page.goto("/ui/dc1/kv/app/size/edit");
  await page.getByLabel("Value").fill("\nmine\n");
  await put("kv/app/size", "theirs");
  await press("Save");
  await see("Somebody has changed this key");
  assert.equal(await stored(), "theirs");
  await press("Save");
  assert.equal(await stored(), "\nmine\n");
  await page.getByRole("listitem").filter({ hasText: "created" }).getByRole("link").click();
  await press("Restore");
  assert.equal(await stored(), "small");
});

test("a draft survives Back and a reload, and doesn't overwrite what was saved meanwhile", async () => {
  await put("kv/app/draft", "first");
  await page.goto("/ui/dc1/kv/app/draft/edit");
  await page.getByLabel("Value").fill("mine");
  await link("Services").click();
  await see("photo");
  await put("kv/app/draft", "theirs");
  await page.goBack();
  await page.reload();
  assert.equal(await page.getByLabel("Value").inputValue(), "mine");
  await press("Save");
  await see("Somebody has changed this key");
  assert.equal(await call("GET", "kv/app/draft?raw"), "theirs");
  await call("DELETE", "kv/app/draft");
});

test("a double click with latency saves once, and says so", async () => {
  let sent = 0;
  await page.goto("/ui/dc1/kv/create");
  await page.route("**/kv/create", async (route) => {
    sent++;
    await delay(150);
    await route.continue();
  });
  await page.getByLabel("Key", { exact: true }).fill("app/twice");
  await page.getByRole("button", { name: "Create" }).dblclick();
  await see("History");
  await page.unrouteAll();
  assert.equal(sent, 1);
  await call("DELETE", "kv/app/twice");
});

test("a form keeps its text when the login has ended, and is sent again after a new one", async () => {
  const token = JSON.parse(await put("acl/token", { Policies: [{ Name: "global-management" }] }));
  await logIn(token.SecretID);
  await page.goto("/ui/dc1/kv/app/late/edit");
  await page.getByLabel("Value").fill("an hour of work");
  await call("DELETE", `acl/token/${token.AccessorID}`);
  await press("Save");
  assert.equal(await page.getByLabel("Value").inputValue(), "an hour of work");
  await page.request.post("/ui/dc1/login", { form: { credential: TOKEN } });
  await press(/Save|Send again/);
  assert.equal(await call("GET", "kv/app/late?raw"), "an hour of work");
  await call("DELETE", "kv/app/late");
});

test("the buttons of a key follow its deletion", async () => {
  await put("kv/app/brief", "1");
  await page.goto("/ui/dc1/kv/app/brief/view");
  await link("Edit").waitFor();
  await call("DELETE", "kv/app/brief");
  await link("Edit").waitFor({ state: "detached" });
});

test("the page and its forms follow the rights of a grant", async () => {
  await logIn(grant);
  for (const [key, decision, result] of [["app/new", "allowed", "History"], ["other", "refused", "log in with a credential"]]) {
    await page.goto("/ui/dc1/access/check");
    await page.getByLabel("Token, grant").fill(grant);
    await page.getByLabel("Resource").selectOption("key");
    await page.getByLabel("Name", { exact: true }).fill(key);
    await press("Check");
    await see(decision);
    await page.goto("/ui/dc1/kv/create");
    await page.getByLabel("Key", { exact: true }).fill(key);
    await press("Create");
    await see(result);
  }
  await press("Log out");
  assert.deepEqual(await page.context().cookies(), []);
});

test("a keyboard is enough, and the script isn't needed", async () => {
  const plain = await open({ javaScriptEnabled: false });
  const tabTo = async (selector) => {
    for (let presses = 0; !(await plain.locator(`${selector}:focus`).count()); presses++) {
      assert(presses < 25, `Tab doesn't reach ${selector}`);
      await plain.keyboard.press("Tab");
    }
  };
  await plain.goto("/ui/");
  await tabTo("input");
  await plain.keyboard.type("host-2\n");
  await plain.waitForURL(/q=host-2/);
  await tabTo("tbody a");
  await plain.keyboard.press("Enter");
  await plain.getByRole("heading", { name: "photo" }).waitFor();
  await plain.close();
});

test("3,000 services come in pages, 25 on a screen, the critical ones first", async () => {
  await registerMany(2997);
  await logIn(TOKEN);
  await walk(page, "3000");
  await page.goto("/ui/dc1/services");
  const last = await page.locator("tbody tr").nth(24).boundingBox();
  assert(last.y + last.height <= DESKTOP.height, `it begins at ${last.y}`);
  const first = await listed();
  await link("Next").click();
  await link("Previous").waitFor();
  assert.equal(new Set([...first, ...(await listed())]).size, 200);
  await page.locator("select").selectOption("critical");
  await press("Filter");
  assert.deepEqual(await listed(), first.slice(0, 31));
});

test("a change among 3,000 services is on the page within a second", async (t) => {
  await page.goto("/ui/dc1/services");
  const delays = [];
  for (let number = 0; number < 9; number++) {
    await register(`new-${number}`, { status: "critical" });
    const written = Date.now();
    await page.waitForFunction((name) => document.body.textContent.includes(name), `new-${number}`);
    delays.push(Date.now() - written);
  }
  delays.sort((a, b) => a - b);
  t.diagnostic(`delays in ms: ${delays}`);
  assert(delays[4] < 1000, "the median is too long");
});

test("the mode all turns an open page into the login form, which leads back to it", async () => {
  await press("Log out");
  await page.goto("/ui/dc1/services/checkout/instances");
  await page.getByRole("status").getByText("Live").waitFor();
  const reloaded = page.waitForEvent("load");
  await spine("governance", "mode", "all");
  // A visitor without rights gets no event of this change. The page updates when its tab is shown, or after a while.
  await page.evaluate(() => void setTimeout(() => document.dispatchEvent(new Event("visibilitychange"))));
  await reloaded;
  await inspect(page, "all/login");
  await page.getByLabel("Token or grant").fill(TOKEN);
  await press("Log in");
  await page.getByRole("heading", { name: "checkout" }).waitFor();
});
