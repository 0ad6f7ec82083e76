// An open overview while the servers of a cluster stop. OWN_PID is the page's server, and OTHER_PIDS are the others.
"use strict";

const { execSync } = require("node:child_process");
const { after, before, test } = require("node:test");
const { chromium } = require("playwright-core");

const { OTHER_PIDS, OWN_PID, SPINE_URL } = process.env;
/** Far above the 3 s that it takes, so that a busy machine doesn't fail the test. */
const PATIENCE_MS = 15000;
let browser, page;

/** True in the browser if the page has a green part. */
function hasGreen() {
  const isGreen = (colour) => {
    const [red, green, blue] = colour.match(/[\d.]+/g)?.map(Number) ?? [];
    return green > red + 25 && green > blue + 25;
  };
  const styles = [...document.querySelectorAll("body *")].flatMap((it) => [getComputedStyle(it), getComputedStyle(it, "::before")]);
  return styles.some((style) => [style.color, style.backgroundColor, style.fill].some(isGreen));
}

async function withPaused(pids, t) {
  await page.getByText("survives the loss of 1").waitFor();
  await page.waitForFunction(hasGreen);
  const began = Date.now();
  for (const pid of pids) process.kill(pid, "SIGSTOP");
  try {
    await page.waitForFunction(`!(${hasGreen})()`, null, { timeout: PATIENCE_MS, polling: 50 });
    t.diagnostic(`no green after ${Date.now() - began} ms`);
  } finally {
    for (const pid of pids) process.kill(pid, "SIGCONT");
  }
}

before(async () => {
  browser = await chromium.launch({ executablePath: execSync("command -v chromium").toString().trim() });
  page = await browser.newPage({ bypassCSP: true });
  await page.goto(`${SPINE_URL}/ui/`);
});
after(() => browser.close());

test("a server without a quorum shows no green", async (t) => {
  for (let round = 0; round < 4; round++) await withPaused(OTHER_PIDS.split(" ").map(Number), t);
});

test("a page whose server hangs shows no green", (t) => withPaused([Number(OWN_PID)], t));
