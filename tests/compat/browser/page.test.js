// An operator's visit of a registry that grows from 0 to 3,000 services. The tests run in order, on one server.
"use strict";

const assert = require("node:assert/strict");
const { execSync } = require("node:child_process");
const { after, afterEach, before, test } = require("node:test");
const { chromium } = require("playwright-core");
const { MARKUP, TOKEN, call, fill, put, register, registerMany, spine } = require("./registry");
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
  await link("photo").click();
  await link("photo@127.0.0.1:8001").click();
  await link("Deregister…").click();
  await press("Deregister");
  assert.deepEqual(JSON.parse(await call("GET", "catalog/service/photo")), []);
});

test("markup stays text on every page", async () => {
  ({ grant } = await fill());
  await logIn(TOKEN);
  const texts = await walk(page, "3");
  const kinds = "services services-x-instances services-x-instances-x nodes nodes-x kv-x-view kv-x-edit kv-x-revision leases leases-x access events";
  assert.deepEqual(kinds.split(" ").filter((kind) => !texts[kind]?.includes(MARKUP)), []);
});

test("Consul's link to a service shows its split and its callers", async () => {
  await page.goto("/ui/dc1/services/photo/instances");
  await inspect(page, "3/photo");
  assert.match(await page.locator("main").innerText(), /warning[^]*host-2[^]*80[^]*20[^]*web/);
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
  await page.getByRole("row", { name: "small" }).getByRole("link").click();
  await press("Restore");
  assert.equal(await stored(), "small");
});

test("the page and its forms follow the rights of a grant", async () => {
  await logIn(grant);
  for (const [key, decision, result] of [["app/new", "allowed", "History"], ["other", "refused", "log in with a credential"]]) {
    await page.goto("/ui/dc1/access/check");
    await page.getByLabel("Token, grant").fill(grant);
    await page.getByLabel("Resource").selectOption("key");
    await page.getByLabel("Name").fill(key);
    await press("Check");
    await see(decision);
    await page.goto("/ui/dc1/kv/create");
    await page.getByLabel("Key").fill(key);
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
      assert(presses < 20, `Tab doesn't reach ${selector}`);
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

test("3,000 services come in pages, forty on a screen, the critical ones first", async () => {
  await registerMany(2997);
  await logIn(TOKEN);
  await walk(page, "3000");
  await page.goto("/ui/");
  const fortieth = await page.locator("tbody tr").nth(39).boundingBox();
  assert(fortieth.y + fortieth.height <= DESKTOP.height, `it begins at ${fortieth.y}`);
  const first = await listed();
  await link("Next").click();
  await link("Previous").waitFor();
  assert.equal(new Set([...first, ...(await listed())]).size, 200);
  await page.locator("select").selectOption("critical");
  await press("Search");
  assert.deepEqual(await listed(), first.slice(0, 31));
});

test("a change among 3,000 services is on the page within a second", async (t) => {
  await page.goto("/ui/");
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
