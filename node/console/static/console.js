// Every page works without this script. It adds the key "/" and the buttons that copy, and refreshes the parts that have data-live.
"use strict";

const main = document.querySelector("main");
const maxTailRows = 300;
const respondWithin = 15000;

addEventListener("keydown", (event) => {
  const search = document.getElementById("search");
  if (
    event.key === "/" &&
    search &&
    !event.ctrlKey &&
    !event.metaKey &&
    !event.target.matches("input, textarea, select")
  ) {
    event.preventDefault();
    search.focus();
  }
});

// copy puts the text of an element on the clipboard. Without HTTPS, browsers offer only the old way.
async function copy(source) {
  try {
    await navigator.clipboard.writeText(source.textContent);
    return true;
  } catch {
    source.classList.add("revealed"); // Hidden text cannot be selected.
    getSelection().selectAllChildren(source);
    const copied = document.execCommand("copy");
    if (copied) {
      source.classList.remove("revealed");
      getSelection().removeAllRanges();
    }
    return copied;
  }
}

// One listener serves all copy buttons, because a refresh replaces those in live parts.
addEventListener("click", async (event) => {
  const button = event.target.closest("[data-copy]");
  if (!button) return;

  const source = button.dataset.copy ? document.getElementById(button.dataset.copy) : button.nextElementSibling;
  const label = button.querySelector("[aria-live]") ?? button;
  label.dataset.original ??= label.textContent;
  label.textContent = (await copy(source)) ? "Copied" : "Selected: press Ctrl+C";
  setTimeout(() => {
    label.textContent = label.dataset.original;
  }, 2000);
});

// On a phone the sections scroll sideways, and the current one may start out of view.
const currentSection = document.querySelector(".sections [aria-current]");
currentSection?.parentElement.scrollTo(currentSection.offsetLeft - innerWidth / 2, 0);

// Only the browser knows the path prefix of a proxy.
for (const address of document.querySelectorAll("[data-path]")) {
  address.textContent = new URL(`..${address.dataset.path}`, location.href);
}

// inUse reports whether a person is using the part: new content would take it away from under their hands.
function inUse(part) {
  const selection = getSelection();
  return (
    document.body.classList.contains("sending") ||
    part.matches(":focus-visible") ||
    part.querySelector(":focus-visible, details[open], a:hover, button:hover, summary:hover") !== null ||
    (!selection.isCollapsed && selection.containsNode(part, true))
  );
}

function update(part, fresh) {
  if (part.dataset.live === "tail") {
    if (fresh.querySelector("tr:not(.none)")) {
      part.querySelector(".none")?.remove();
      const added = [];
      for (const row of fresh.querySelectorAll("tr:not(.none)")) {
        const shown = row.id && part.children.namedItem(row.id);
        if (shown) shown.replaceWith(row);
        else added.push(row);
      }
      part.prepend(...added);
    }
    while (part.children.length > maxTailRows) part.lastElementChild.remove();
  } else if (part.innerHTML !== fresh.innerHTML) {
    const lefts = Array.from(part.querySelectorAll(".scroll"), (box) => box.scrollLeft);
    part.replaceChildren(...fresh.childNodes);
    part.querySelectorAll(".scroll").forEach((box, i) => {
      box.scrollLeft = lefts[i] ?? 0;
    });
  }
}

// apply takes the parts of a fresh page, and keeps in its place what the person looks at. It reports whether it took all.
function apply(page) {
  const parts = Array.from(document.querySelectorAll("[data-live]")).filter((part) => page.getElementById(part.id));
  const free = parts.filter((part) => !inUse(part));
  const anchor =
    parts.find((part) => !free.includes(part) && main.contains(part)) ??
    Array.from(main.querySelectorAll("[data-live]:not([data-live=tail]), [data-live=tail] > tr")).find(
      (part) => scrollY > 0 && part.getBoundingClientRect().top >= 0,
    );
  const top = anchor?.getBoundingClientRect().top;
  for (const part of free) {
    const fresh = page.getElementById(part.id); // It is gone if an outer part has already taken it.
    if (fresh) update(part, fresh);
  }
  if (anchor?.isConnected) scrollBy(0, anchor.getBoundingClientRect().top - top);
  document.title = page.title;
  const next = page.querySelector("main").dataset;
  const skipped = parts.filter((part) => !free.includes(part));
  if (!skipped.some((part) => part.dataset.live === "tail")) main.dataset.from = next.from; // else it needs these rows again
  if (skipped.length === 0) main.dataset.every = next.every;
  return skipped.length === 0;
}

let freshAt = Date.now();
let timer;
let busy = false;

function age() {
  const seconds = Math.round((Date.now() - freshAt) / 1000);
  return seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min`;
}

function show(tone, text, problem = "", offerLogin = false) {
  const light = document.getElementById("live");
  light.className = `small dot ${tone}`;
  light.textContent = text;
  light.hidden = Number(main.dataset.every) === 0;
  const banner = document.getElementById("lost");
  banner.hidden = problem === "";
  banner.querySelector("b").textContent = problem;
  banner.querySelector("span").textContent = age();
  banner.querySelector("a").hidden = !offerLogin;
  document.body.classList.toggle("lost", problem !== "");
}

async function refresh() {
  if (document.hidden || busy || Number(main.dataset.every) === 0) return;
  busy = true;
  clearTimeout(timer);
  const slow = setTimeout(() => show("warn", `Waiting · ${age()} old`), 3000);
  let loggedOut = false;
  try {
    const response = await fetch(main.dataset.from || location.href, {
      headers: { "Penstock-Refresh": "1" },
      signal: AbortSignal.timeout(respondWithin),
    });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    loggedOut = response.redirected;
    if (loggedOut) {
      const reason = page.querySelector("[role=alert] p")?.textContent ?? "Your session has ended.";
      show("dead", `Not live · ${age()} old`, reason, true);
    } else if (!response.ok) {
      show(
        "dead",
        `Not live · ${age()} old`,
        `${page.querySelector("main h1")?.textContent ?? "The node is not responding"}.`,
      );
    } else if (apply(page)) {
      freshAt = Date.now();
      show("delivered", "Live");
    } else {
      show("soft", `Paused while you use it · ${age()} old`);
    }
  } catch {
    show("dead", `Not live · ${age()} old`, "The connection was lost.");
  }
  clearTimeout(slow);
  busy = false;

  // After a login in another tab, the return to this one starts the next refresh.
  if (!loggedOut) timer = setTimeout(refresh, main.dataset.every);
}

if (Number(main.dataset.every) > 0) {
  show("delivered", "Live");
  timer = setTimeout(refresh, main.dataset.every);
  document.addEventListener("visibilitychange", refresh);
}
