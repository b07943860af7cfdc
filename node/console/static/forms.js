// Forms work without this script. With it, a form is sent once however often it is clicked, and keeps what was typed if it fails.

const respondWithin = 60000;
const downloadStartsWithin = 2000;

/**
 * part returns an element that the page's frame is known to have.
 * @param {string} selector
 * @param {ParentNode} within
 */
function part(selector, within = document) {
  return /** @type {HTMLElement} */ (within.querySelector(selector));
}

/** @param {Element} template */
function copyOf(template) {
  return document.importNode(/** @type {HTMLTemplateElement} */ (template).content, true);
}

/** @param {Event} event */
function targetOf(event) {
  return /** @type {Element & {form?: HTMLFormElement | null}} */ (event.target);
}

// Otherwise a reload would send the form again, and the Back button would lead to the browser's error page.
if ("posted" in document.documentElement.dataset) {
  history.replaceState(null, "", document.referrer.startsWith(`${location.origin}/`) ? document.referrer : "./");
}

// The second click of a double click may land on the next page, where Pause has become Resume.
addEventListener("click", (event) => {
  if (event.detail > 1 && targetOf(event).closest("button, summary")) event.preventDefault();
});

// The keyboard passes through every option of a list, so only a pointer's choice takes effect at once.
let pointed = false;
addEventListener("pointerdown", () => {
  pointed = true;
});
addEventListener("keydown", () => {
  pointed = false;
});
addEventListener("change", (event) => {
  if (pointed && targetOf(event).matches("[data-submit]")) targetOf(event).form?.requestSubmit();
});

/**
 * A draft is what was typed into a form with data-draft. It outlasts a reload and a new login, but not its tab or a logout.
 * @param {HTMLFormElement} form
 */
function draftKey(form) {
  return `${new URL(".", location.href).pathname} ${form.dataset.draft}`;
}

/** @param {HTMLFormElement} form */
function textFields(form) {
  const fields = form.querySelectorAll("textarea[name], input[name]:not([type=checkbox])");
  return /** @type {(HTMLInputElement | HTMLTextAreaElement)[]} */ (Array.from(fields));
}

/**
 * @param {HTMLFormElement} form
 * @returns {Record<string, string>}
 */
function loadDraft(form) {
  return JSON.parse(sessionStorage.getItem(draftKey(form)) ?? "{}");
}

/** @param {HTMLFormElement} form */
function saveDraft(form) {
  if (!form.dataset.draft) return;

  // Keep the fields that only another step of the form has.
  const values = loadDraft(form);
  for (const field of textFields(form)) values[field.name] = field.value;
  sessionStorage.setItem(draftKey(form), JSON.stringify(values));
}

/** @param {HTMLFormElement} form */
function restoreDraft(form) {
  if (!form.dataset.draft) return;

  const values = loadDraft(form);
  const changed = textFields(form).filter((field) => field.name in values && values[field.name] !== field.defaultValue);
  if (changed.every((field) => field.type === "hidden")) return;

  // Hidden fields are restored too, because they say which version was edited.
  for (const field of changed) field.value = values[field.name];
  form.closest("details")?.setAttribute("open", "");

  const notice = copyOf(part("#draft"));
  part("button", notice).addEventListener("click", () => {
    sessionStorage.removeItem(draftKey(form));
    location.replace(location.pathname + location.search);
  });
  form.before(notice);
}

for (const form of document.forms) restoreDraft(form);

/**
 * updateCommand puts a field's value into the command that the form offers to copy, as the flag in its data-flag.
 * @param {HTMLInputElement} field
 */
function updateCommand(field) {
  const command = field.closest("form:has(.command), .card")?.querySelector(".command > code");
  if (!command) return;

  const flag = field.dataset.flag;
  const phrases = Array.from(command.children).filter((phrase) => !phrase.textContent.startsWith(`${flag} `));
  if (field.value !== "") {
    const textContent = `${flag} '${field.value.replace(/['\\]/g, "'\\$&'")}'`;
    phrases.push(Object.assign(document.createElement("span"), { className: "phrase", textContent }));
  }

  command.replaceChildren(...phrases.flatMap((phrase) => [" ", phrase]).slice(1));
  command.previousElementSibling?.setAttribute("title", `Copy command: ${command.textContent}`);
}

addEventListener("input", (event) => {
  const form = targetOf(event).form;
  if (!form) return;

  if (event.target instanceof HTMLInputElement && event.target.dataset.flag) updateCommand(event.target);

  // A dry run no longer describes its form, and its button would act on the earlier values.
  document.querySelector(`[data-result-of="${form.getAttribute("id")}"]`)?.setAttribute("hidden", "");
  saveDraft(form);
});

/**
 * refuse says why a form has failed, without leaving it.
 * @param {Element} template
 */
function refuse(template) {
  part("#refusal").hidden = false;
  part("#refusal [role=alert]").replaceChildren(copyOf(template));
}

document.querySelector("#refusal button")?.addEventListener("click", () => {
  part("#refusal").hidden = true;
});

/**
 * showInPlace shows a form's next step, such as a preview, without a new entry in the history.
 * @param {Document} page
 */
function showInPlace(page) {
  part("main").replaceChildren(...part("main", page).childNodes);
  Object.assign(part("main").dataset, part("main", page).dataset); // They tell console.js whether to go on refreshing.
  document.title = page.title;

  // This step may have fields that the earlier one lacked, such as a sample.
  for (const form of document.forms) {
    const draft = loadDraft(form);
    for (const field of textFields(form)) field.value ||= draft[field.name] ?? "";
  }

  const result = part("main .result") ?? part("main");
  result.tabIndex = -1;
  result.focus();
}

/**
 * send submits a form, and reports whether the browser is leaving the page.
 * @param {HTMLFormElement} form
 * @param {URLSearchParams} body
 */
async function send(form, body) {
  let response, page;
  try {
    response = await fetch(form.getAttribute("action") ?? "", {
      method: "POST",
      body,
      headers: { "Penstock-Submit": "1" },
      redirect: "manual",
      signal: AbortSignal.timeout(respondWithin),
    });
    page = new DOMParser().parseFromString(await response.text(), "text/html");
  } catch {
    refuse(part("#no-response"));
    return false;
  }

  const next = response.headers.get("Location");
  if (response.ok && next) {
    sessionStorage.removeItem(draftKey(form));
    location.assign(next);
    return true;
  }

  if (response.status === 401) {
    refuse(part("#session-ended"));
  } else if (response.ok && page.querySelector("main")) {
    showInPlace(page);
  } else {
    // A response without a problem is that of a proxy, which can't know how far the request got.
    refuse(page.getElementById("problem") ?? part("#no-response"));
  }
  return false;
}

/**
 * disable disables a form's buttons, and returns the function that enables them again.
 * @param {HTMLFormElement} form
 */
function disable(form) {
  const focused = document.activeElement;
  const buttons = Array.from(document.querySelectorAll("button")).filter(
    (button) => button.form === form && button.type === "submit" && !button.disabled,
  );

  for (const button of buttons) button.disabled = true;

  return () => {
    for (const button of buttons) button.disabled = false;
    if (document.activeElement === document.body && focused instanceof HTMLElement) focused.focus();
  };
}

function isSending() {
  return document.body.classList.contains("sending");
}

addEventListener("submit", async (event) => {
  const form = /** @type {HTMLFormElement} */ (event.target);
  if (form.getAttribute("action") === "logout") sessionStorage.clear();
  if (form.method !== "post" || !form.closest("#main")) return;

  if (isSending()) {
    event.preventDefault();
    return;
  }

  part("#refusal").hidden = true;
  if ("download" in form.dataset) {
    setTimeout(disable(form), downloadStartsWithin);
    return;
  }

  event.preventDefault();
  const fields = Array.from(new FormData(form, event.submitter), ([name, value]) => [name, String(value)]);
  const enable = disable(form);
  document.body.classList.add("sending"); // console.js refreshes nothing meanwhile.

  const leaving = await send(form, new URLSearchParams(fields));
  if (leaving) return;

  document.body.classList.remove("sending");
  enable();
});

// The browser may bring a page back as it was left, with the buttons of a finished action.
addEventListener("pageshow", (event) => {
  if (event.persisted && isSending()) location.reload();
});
