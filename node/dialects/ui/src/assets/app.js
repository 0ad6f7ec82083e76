// Keeps a page up to date. Without this script the page is complete, and shows the state at the time of loading.
"use strict";

(() => {
  const RETRY_MS = 2000;
  /** Silence after which the connection counts as lost. The server sends an event every second. */
  const SILENCE_MS = 2500;
  const LOAD_MS = 12000;
  /** Time for which a second click on a form's button is taken for a double click. */
  const DOUBLE_CLICK_MS = 3000;
  /** Pause in typing after which a draft is kept. Safari limits how often that may happen. */
  const DRAFT_MS = 400;
  /** Age at which a page is loaded again without a change, so that times such as "4 min ago" stay true. */
  const AGE_MS = 30000;
  const content = document.getElementById("content");
  /** `spine ui` serves everything below a secret path, and so this script too. */
  const events = new URL("../events", document.currentScript.src);
  const live = document.getElementById("live");

  document.addEventListener("keydown", (event) => {
    if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.matches("input, textarea, select")) return;
    event.preventDefault();
    document.getElementById("search")?.focus();
  });

  // A draft stays in the tab's history together with the index that it is based on. So after Back or a reload, Save
  // is a conflict if somebody else has saved meanwhile.
  // The login form stands at the address of the page that needs it, and must leave that page's draft alone.
  const form = document.querySelector("body:not(.login) form.change");
  if (form) {
    const fields = [...form.elements].filter((field) => field.name && field.type !== "password");
    for (const field of fields) field.value = history.state?.[field.name] ?? field.value;
    const keep = () => history.replaceState(Object.fromEntries(fields.map(({ name, value }) => [name, value])), "");
    let typing;
    form.addEventListener("change", keep);
    form.addEventListener("input", () => {
      clearTimeout(typing);
      typing = setTimeout(keep, DRAFT_MS);
    });
    let sent = -Infinity;
    form.addEventListener("submit", (event) => {
      clearTimeout(typing);
      if (event.timeStamp - sent < DOUBLE_CLICK_MS) event.preventDefault();
      else sent = event.timeStamp;
    });
    addEventListener("pageshow", () => {
      sent = -Infinity;
    });
  }
  if (!content.dataset.section) return;

  let source;
  let timer;
  let loaded = Date.now();

  const show = (isLive) => {
    const text = isLive ? "Live" : "No connection: what you see may be old";
    if (live.textContent !== text) live.textContent = text;
    live.classList.toggle("lost", !isLive);
  };

  // Changes only the nodes that differ, so that selected text and scrolled tables stay as they are.
  const update = (old, fresh) => {
    const children = [...fresh.childNodes];
    children.forEach((child, at) => {
      const present = old.childNodes[at];
      if (!present) old.append(child);
      else if (present.isEqualNode(child)) return;
      else if (present.cloneNode().isEqualNode(child.cloneNode())) update(present, child);
      else present.replaceWith(child);
    });
    while (old.childNodes.length > children.length) old.lastChild.remove();
  };

  const load = async () => {
    const answer = await fetch(location.href, { signal: AbortSignal.timeout(LOAD_MS) });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    // The login form has another frame.
    if (page.body.classList.contains("login")) return location.reload();
    const fresh = page.getElementById("content");
    const focused = document.activeElement;
    const rows = (root) => [...root.querySelectorAll("details")];
    const opened = new Set(rows(content).filter((row) => row.open).map((row) => row.dataset.key));
    for (const row of rows(fresh)) row.open = opened.has(row.dataset.key);
    update(content, fresh);
    // Behind `spine ui` another server may have answered.
    for (const part of ["#actions", ".place"]) update(document.querySelector(part), page.querySelector(part));
    loaded = Date.now();
    // The row with the focus may have moved.
    const target = (element) => element.href ?? element.parentElement?.dataset.key;
    if (!focused.isConnected) [...content.querySelectorAll("a, summary")].find((one) => target(one) === target(focused))?.focus();
  };

  // One load at a time; changes meanwhile lead to one more.
  let wanted = 0;
  const refresh = async () => {
    if (wanted++ > 0) return;
    try {
      do {
        wanted = 1;
        await load();
      } while (wanted > 1);
    } catch {
      lose();
    }
    wanted = 0;
  };

  const after = (milliseconds, action) => {
    clearTimeout(timer);
    timer = setTimeout(action, milliseconds);
  };

  const lose = () => {
    show(false);
    source?.close();
    after(RETRY_MS, listen);
  };

  // A hidden tab doesn't listen, because a browser opens only six connections to a server.
  const listen = () => {
    source?.close();
    clearTimeout(timer);
    if (document.hidden) return;
    if (source) refresh();
    const { index, section } = content.dataset;
    source = new EventSource(`${events}?${new URLSearchParams({ from: index, section })}`);
    source.addEventListener("open", () => show(true));
    source.addEventListener("changed", refresh);
    source.addEventListener("alive", () => Date.now() - loaded > AGE_MS && refresh());
    source.addEventListener("error", lose);
    after(SILENCE_MS, lose);
    for (const name of ["open", "changed", "alive"]) source.addEventListener(name, () => after(SILENCE_MS, lose));
  };

  document.addEventListener("visibilitychange", listen);
  listen();
})();
