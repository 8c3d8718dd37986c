// Live updates, the age of the data, and confirmations. The server renders all HTML.
"use strict";

// Data is stale this long after its refresh was due.
const STALE_AFTER_MS = 4000;
// A refresh is abandoned after this long.
const FETCH_TIMEOUT_MS = 20000;
const NO_ANSWER = "The observer that serves this page does not answer. Try the console of another observer.";

const content = document.getElementById("content");
// For each live region, the time of its last successful refresh.
const updatedAt = new Map();
let lastProblem = "";

// Makes the children of `current` equal to those of `wanted`. Nodes are kept where possible, so that the focus and the
// selection survive. A node whose ID differs is replaced.
function morph(current, wanted) {
  const [olds, news] = [[...current.childNodes], [...wanted.childNodes]];
  olds.slice(news.length).forEach((node) => node.remove());
  news.forEach((node, index) => {
    const old = olds[index];
    if (!old) {
      current.append(node);
    } else if (old.nodeName !== node.nodeName || old.id !== node.id) {
      old.replaceWith(node);
    } else if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
    } else if (!old.dataset.source && !old.isEqualNode(node)) {
      old.getAttributeNames().filter((name) => !node.hasAttribute(name)).forEach((name) => old.removeAttribute(name));
      for (const { name, value } of node.attributes) old.setAttribute(name, value);
      morph(old, node);
    }
  });
}

// Returns false if another attempt is pointless.
async function refresh(region) {
  const options = { headers: { "x-quorate-refresh": "1" }, signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) };
  const response = await fetch(region.dataset.source ?? location.href, options);
  if (response.status === 401) {
    // The server redirects to the login.
    location.reload();
    return false;
  }
  const answer = document.createElement("template");
  answer.innerHTML = await response.text();
  if (!response.ok && region === content) {
    // The last good data stays on the page, and goes grey.
    lastProblem = (answer.content.querySelector("strong") ?? answer.content).textContent;
  } else {
    morph(region, answer.content);
    updatedAt.set(region, performance.now());
    if (region === content) lastProblem = "";
  }
  // Every refused request would add a record to the audit log.
  return response.status !== 403;
}

async function follow(region) {
  const interval = Number(region.dataset.refreshMs);
  const pause = () => new Promise((resolve) => setTimeout(resolve, interval));
  updatedAt.set(region, performance.now());
  if (!region.dataset.source) await pause();
  for (; ; await pause()) {
    if (document.hidden) continue;
    try {
      if (!(await refresh(region))) return;
    } catch {
      lastProblem = "";
    }
  }
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function showAge() {
  const ageOf = (region) => performance.now() - updatedAt.get(region);
  const isStale = (region) => ageOf(region) > Number(region.dataset.refreshMs) + STALE_AFTER_MS;
  for (const region of updatedAt.keys()) region.classList.toggle("stale", isStale(region));
  const [age, stale] = [ageOf(content), isStale(content)];
  const [freshness, warning] = ["freshness", "stale"].map((id) => document.getElementById(id));
  setText(freshness, stale ? `Updated ${Math.round(age / 1000)} s ago` : "Live");
  freshness.classList.toggle("warn", stale);
  setText(warning, `The data below is out of date. ${lastProblem || NO_ANSWER}`);
  warning.hidden = !stale;
  for (const stopwatch of stale ? [] : content.querySelectorAll("[data-elapsed-ms]")) {
    const seconds = (Number(stopwatch.dataset.elapsedMs) + age) / 1000;
    if (seconds < 120) setText(stopwatch, `${seconds.toFixed(1)} s`);
  }
}

if (content?.dataset.refreshMs) {
  document.querySelectorAll("[data-refresh-ms]").forEach(follow);
  setInterval(showAge, 100);
}

// Asks before an action. It submits a copy of the form, because a refresh may change the original in the meantime.
document.addEventListener("submit", (event) => {
  const question = event.target.dataset.confirm;
  if (!question) return;
  event.preventDefault();
  const [dialog, copy] = [document.getElementById("confirm"), event.target.cloneNode(true)];
  document.getElementById("question").textContent = question;
  dialog.returnValue = "";
  dialog.onclose = () => {
    if (dialog.returnValue !== "yes") return;
    copy.hidden = true;
    document.body.append(copy);
    copy.submit();
  };
  dialog.showModal();
});

document.addEventListener("keydown", (event) => {
  const open = document.querySelector("details.dropdown[open]");
  if (event.key === "Escape" && open) {
    open.open = false;
    open.querySelector("summary").focus();
  }
});
