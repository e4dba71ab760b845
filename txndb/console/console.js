// Fetches the page anew every two seconds. The focus, open plans and selected text stay.
"use strict";

async function refresh() {
  const answer = await fetch(location.href, { signal: AbortSignal.timeout(8000) });
  const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
  for (const summary of document.querySelectorAll("details[open] > summary")) {
    fresh.getElementById(summary.id)?.parentElement.setAttribute("open", "");
  }
  const focused = document.activeElement.id;
  document.querySelector("main").replaceChildren(...fresh.querySelector("main").childNodes);
  document.getElementById(focused)?.focus({ preventScroll: true });
}

async function turn() {
  if (document.getElementById("live").checked && !document.hidden && getSelection().isCollapsed) {
    document.getElementById("silent").hidden = await refresh().then(() => true, () => false);
  }
  setTimeout(turn, 2000);
}

setTimeout(turn, 2000);
