// Follows the links of the web page, and checks what must hold on every page.
"use strict";

const assert = require("node:assert/strict");
const axe = require("axe-core");

const DESKTOP = { width: 1440, height: 1080 };
const PHONE = { width: 320, height: 640 };
const FIXED_WORDS = /^(instances|topology|policies|deregister|view|edit|delete|create|check|transfer|revision)\b/;

/** Name for all pages that differ only in what they show, such as `services-x-instances`. */
function kindOf(address) {
  const [section = "overview", ...rest] = new URL(address).pathname.split("/").slice(3);
  const words = rest.filter(Boolean).map((word) => word.match(FIXED_WORDS)?.[0] ?? "x");
  return [section, ...words].join("-").replace(/(-x)+/g, "-x");
}

/** Targets of links, also of those in SVG. */
const addresses = (links) => links.map((link) => new URL(link.getAttribute("href"), link.baseURI).href);

/** Checks the open page in light on a desktop and in dark on a phone, and saves both views. */
async function inspect(page, name) {
  assert.equal(await page.locator("img").count(), 0, `${name} runs markup`);
  await page.evaluate(axe.source);
  await page.evaluate(() => document.querySelector("details")?.setAttribute("open", ""));
  for (const [colorScheme, size] of [["dark", PHONE], ["light", DESKTOP]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(size);
    await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${colorScheme}.png` });
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"] }));
    assert.deepEqual(violations.map(({ id, nodes }) => `${name}, ${colorScheme}: ${id}: ${nodes[0].html}`), []);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), size.width, `${name} is too wide`);
  }
}

/** Inspects one page of each kind that links lead to. Returns the text of each kind. */
async function walk(page, name) {
  const found = new Map([["overview", "/ui/"], ["search", "/ui/dc1/search?q=e"]]);
  const texts = {};
  for (const [kind, address] of found) {
    assert.equal((await page.goto(address)).status(), 200, address);
    await inspect(page, `${name}/${kind}`);
    texts[kind] = await page.locator("main").textContent();
    for (const link of await page.locator("a").evaluateAll(addresses)) {
      if (!found.has(kindOf(link))) found.set(kindOf(link), link);
    }
  }
  return texts;
}

module.exports = { DESKTOP, inspect, walk };
