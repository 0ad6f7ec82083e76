// `spine ui`: the page has the command's rights, and nothing else on the machine gets them.
"use strict";

const assert = require("node:assert/strict");
const { execSync, spawn } = require("node:child_process");
const { once } = require("node:events");
const http = require("node:http");
const { createInterface } = require("node:readline");
const { after, before, test } = require("node:test");
const { chromium } = require("playwright-core");
const { TOKEN, call, fill } = require("./registry");

const { SPINE_BIN, SPINE_GRPC } = process.env;
/** Headers and addresses of all requests that another user's port on 127.0.0.1 has received. */
const overheard = [];
const other = http.createServer((request, response) => {
  overheard.push(JSON.stringify([request.url, request.rawHeaders]));
  // Without an icon, the browser would ask for one, with this page as the referrer.
  response.setHeader("content-type", "text/html").end('<link rel="icon" href="data:,"><body>');
});
let browser, command, link, otherUrl, page, secret;

before(async () => {
  await fill();
  command = spawn(SPINE_BIN, ["ui", "--addr", SPINE_GRPC], { env: { SPINE_TOKEN: TOKEN }, stdio: ["ignore", "pipe", "inherit"] });
  [link] = await once(createInterface(command.stdout), "line");
  secret = new URL(link).pathname.split("/")[1];
  await once(other.listen(0, "127.0.0.1"), "listening");
  otherUrl = `http://127.0.0.1:${other.address().port}/ui/`;
  browser = await chromium.launch({ executablePath: execSync("command -v chromium").toString().trim(), args: ["--host-resolver-rules=MAP rebound.test 127.0.0.1"] });
  page = await (await browser.newContext({ baseURL: `${link}dc1/` })).newPage();
});

after(async () => {
  await browser?.close();
  command?.kill();
  other.close();
});

test("the page writes with the command's rights, follows changes, and never sees the credential", async () => {
  const responses = [];
  page.on("response", (response) => responses.push(response));
  await page.goto(link);
  await page.getByRole("link", { name: "Keys", exact: true }).click();
  await page.getByText("Live", { exact: true }).waitFor();
  await call("PUT", "kv/arrived", "1");
  await page.getByRole("link", { name: "arrived" }).waitFor();

  await page.goto("kv/arrived/edit");
  await page.getByLabel("Value").fill("2");
  await Promise.all([page.waitForURL(/view$/), page.locator("form.change button").click()]);
  assert.equal(await call("GET", "kv/arrived?raw"), "2");

  for (const response of responses) {
    assert.ok(response.url().startsWith(link) && response.status() < 400, response.url());
    assert.ok(!JSON.stringify(await response.allHeaders()).includes(TOKEN));
  }
  assert.ok(!(await page.content()).includes(TOKEN));
  assert.deepEqual(await page.context().cookies(), []);
});

test("another port learns nothing when the browser goes there from the page", async () => {
  await page.goto(link);
  await Promise.all([page.waitForURL(otherUrl), page.evaluate((url) => location.assign(url), otherUrl)]);
  assert.equal(await page.evaluate(() => document.referrer), "");
  assert.ok(overheard.length > 0);
  assert.deepEqual(overheard.filter((request) => request.includes(secret) || /cookie|referer/i.test(request)), []);
});

test("another origin gets nothing, even with the link", async () => {
  for (const method of ["get", "post"]) {
    await page.goto(otherUrl);
    const answer = page.waitForResponse((it) => it.url().startsWith(link));
    const loaded = page.waitForEvent("load");
    await page.evaluate(([method, action]) => {
      const form = Object.assign(document.createElement("form"), { method, action });
      form.append(Object.assign(document.createElement("input"), { name: "key", value: "forged" }));
      setTimeout(() => document.body.appendChild(form).submit());
    }, [method, `${link}dc1/kv/create`]);
    assert.equal((await answer).status(), 403);
    await loaded;
  }
  assert.ok(!(await call("GET", "kv/?keys")).includes("forged"));
});

test("other host names and requests without the secret get nothing", async () => {
  const { origin } = new URL(link);
  for (const url of [link.replace("127.0.0.1", "localhost"), link.replace("127.0.0.1", "rebound.test"), `${origin}/ui/`, `${origin}/`]) {
    const response = await page.goto(url);
    assert.equal(response.status(), 403, url);
    assert.ok(!(await response.text()).includes(secret));
  }
});
