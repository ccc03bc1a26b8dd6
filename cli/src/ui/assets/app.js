// @ts-check
// Updates the page in place, and adds selection and keys. Every page also works without this script.

// The cookie has taken over from the token, and a report is shown only once.
const address = new URL(location.href);
address.searchParams.delete("token");
address.searchParams.delete("report");
history.replaceState(null, "", address);

/**
 * Makes `node` look like `fresh`. Nodes that are the same stay in place, so they keep their focus and scroll position.
 * @param {Node} node
 * @param {Node} fresh
 */
function patch(node, fresh) {
  if (!(node instanceof Element && fresh instanceof Element)) {
    if (node.nodeValue !== fresh.nodeValue) node.nodeValue = fresh.nodeValue;
    return;
  }
  if (node.matches("[data-keep], [role=search]")) return;
  for (const { name } of [...node.attributes]) if (!fresh.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  const unused = [...node.childNodes];
  const children = [...fresh.childNodes].map((child) => {
    const index = unused.findIndex((old) => identity(old) === identity(child));
    if (index < 0) return child;
    const [old] = unused.splice(index, 1);
    patch(old, child);
    return old;
  });
  for (const old of unused) old.remove();
  children.forEach((child, index) => {
    if (node.childNodes[index] !== child) node.insertBefore(child, node.childNodes[index] ?? null);
  });
}

/**
 * A row or a button is never reused for another job or action.
 * @param {Node} node
 * @returns {string}
 */
function identity(node) {
  if (!(node instanceof Element)) return node.nodeName;
  return [node.nodeName, node.id, node.classList[0], node.getAttribute("data-row"), node.getAttribute("value")].join(" ");
}

/** @returns {HTMLInputElement[]} */
function letterBoxes() {
  return [...document.querySelectorAll("input")].filter((input) => input.name === "letter" && input.type === "checkbox");
}

/**
 * Rows must not move while the user selects them, or aims at one of their buttons.
 * @returns {boolean}
 */
function isBusy() {
  const isAiming = matchMedia("(hover: hover)").matches && document.querySelector("td.act:hover, td.check:hover") !== null;
  return isAiming || letterBoxes().some((box) => box.checked) || getSelection()?.isCollapsed === false;
}

/** @param {string} problem An empty text hides the warning. */
function showConnection(problem) {
  const warning = document.getElementById("connection");
  if (warning && warning.textContent !== problem) Object.assign(warning, { textContent: problem, hidden: !problem });
}

async function update() {
  if (document.hidden || isBusy()) return;
  const response = await fetch(address, { signal: AbortSignal.timeout(15000) }).catch(() => null);
  const text = await response?.text().catch(() => undefined);
  if (text === undefined) return showConnection("thalweg ui does not answer, so this page is out of date.");
  if (!response?.headers.get("content-type")?.startsWith("text/html")) return showConnection(text);
  showConnection("");
  if (isBusy()) return;
  const fresh = new DOMParser().parseFromString(text, "text/html");
  for (const id of ["header", "main"]) {
    const [node, replacement] = [document.getElementById(id), fresh.getElementById(id)];
    if (node && replacement) patch(node, replacement);
  }
  showSelection();
}

function showSelection() {
  const selected = letterBoxes().filter((box) => box.checked).length;
  for (const button of document.querySelectorAll("[data-needs-selection]")) button.toggleAttribute("disabled", selected === 0);
  const all = document.querySelector("[data-select-all]");
  if (all instanceof HTMLInputElement) {
    all.checked = 0 < selected && selected === letterBoxes().length;
    all.indeterminate = 0 < selected && !all.checked;
  }
}

/** @param {number} step */
function focusRow(step) {
  const rows = [...document.querySelectorAll("tbody tr")].filter((row) => row.querySelector("a"));
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  rows[Math.min(Math.max(current + step, 0), rows.length - 1)]?.querySelector("a")?.focus();
}

document.addEventListener("change", ({ target }) => {
  if (target instanceof HTMLInputElement && target.matches("[data-select-all]")) {
    for (const box of letterBoxes()) box.checked = target.checked;
  }
  showSelection();
});

document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input:not([type=checkbox]), select");
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const link = [...document.querySelectorAll("a")].find((link) => link.dataset.key === event.key);
  const search = document.querySelector("input[type=search]");
  if (link) link.click();
  else if (event.key === "j" || event.key === "k") focusRow(event.key === "j" ? 1 : -1);
  else if (event.key === "/" && search instanceof HTMLInputElement) search.focus();
  else return;
  event.preventDefault();
});

// A double click must not send an action twice: the second response would report a failure in place of the first one's success.
let submittedAt = -Infinity;
document.addEventListener("submit", (event) => {
  if (!(event.target instanceof HTMLFormElement) || event.target.method !== "post") return;
  if (event.timeStamp - submittedAt < 1000) event.preventDefault();
  else submittedAt = event.timeStamp;
});

async function updateForever() {
  const interval = Number(document.body.dataset.update);
  while (0 < interval) {
    await new Promise((resolve) => setTimeout(resolve, interval));
    await update();
  }
}

addEventListener("pageshow", ({ persisted }) => {
  // A page that returns from the history has an old selection, which would also stop its updates.
  if (persisted) {
    for (const box of letterBoxes()) box.checked = false;
    submittedAt = -Infinity;
  }
  showSelection();
});
updateForever();
