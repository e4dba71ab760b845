// Keeps the page fresh, and shows the values of all charts at the time under the pointer.
"use strict";

let pointer = null;
let isComposing = false;
let refreshed = new Date();
const live = document.getElementById("live");

function showValues() {
  const over = pointer && document.elementFromPoint(pointer.clientX, pointer.clientY)?.closest(".plot");
  const box = over?.getBoundingClientRect();
  const share = over ? Math.min(1, Math.max(0, (pointer.clientX - box.left) / box.width)) : 1;
  for (const chart of document.querySelectorAll(".chart")) {
    let index = 0, last = 1;
    for (const value of chart.querySelectorAll("[data-values]")) {
      const values = value.dataset.values.split("|");
      last = values.length - 1;
      index = Math.round(share * last);
      value.textContent = values[index];
    }
    const time = new Date((chart.dataset.end - (last - index) * chart.dataset.step) / 1000);
    const [from, to] = chart.dataset.step < 60e6 ? [11, 19] : [5, 16];
    chart.querySelector("time").textContent = over ? time.toISOString().slice(from, to).replace("T", " ") : "";
    chart.classList.toggle("pointed", Boolean(over));
    for (const end of ["x1", "x2"]) chart.querySelector(".cursor").setAttribute(end, `${100 * index / last}%`);
  }
}

// A refresh would destroy a selection, or the character that an input method is composing.
function reasonToPause() {
  if (!live.checked) return "auto-refresh is off";
  if (!getSelection().isCollapsed && document.activeElement.id !== "search") return "text is selected";
  return isComposing ? "you are typing" : "";
}

function showPause() {
  const notice = document.getElementById("paused");
  const reason = reasonToPause();
  const time = refreshed.toISOString().slice(0, 19).replace("T", " ");
  notice.hidden = !reason;
  notice.textContent = reason && `Paused, because ${reason}. This is the state of ${time} UTC.`;
}

// Returns a function that gives the focus to the same control in the refreshed page.
function rememberFocus() {
  const focused = document.activeElement;
  const alike = () => [...document.querySelectorAll(`main ${focused.localName}`)]
    .filter((one) => one.id === focused.id && (one.id || one.href === focused.href));
  const index = alike().indexOf(focused);
  return () => alike()[index]?.focus({ preventScroll: true });
}

// The focus, a search that is being typed, open plans and the scroll positions of wide tables survive a refresh.
async function refresh() {
  const answer = await fetch(location.href, { signal: AbortSignal.timeout(8000) });
  const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
  if (reasonToPause()) return;
  for (const summary of document.querySelectorAll("details[open] > summary")) {
    fresh.getElementById(summary.id)?.parentElement.setAttribute("open", "");
  }
  const restoreFocus = rememberFocus();
  const { value, selectionStart, selectionEnd, selectionDirection } = document.getElementById("search") ?? {};
  const scrolled = [...document.querySelectorAll(".scroll")].map((one) => one.scrollLeft);
  document.querySelector("main").replaceChildren(...fresh.querySelector("main").childNodes);
  document.querySelectorAll(".scroll").forEach((one, index) => { one.scrollLeft = scrolled[index] ?? 0; });
  const search = document.getElementById("search");
  if (search && value !== undefined) {
    search.value = value;
    search.setSelectionRange(selectionStart, selectionEnd, selectionDirection);
  }
  restoreFocus();
  refreshed = new Date();
  showValues();
}

// A page that takes the cluster long to make is fetched less often.
async function turn() {
  const began = performance.now();
  if (!document.hidden && !reasonToPause()) {
    document.getElementById("silent").hidden = await refresh().then(() => true, () => false);
  }
  showPause();
  setTimeout(turn, Math.min(10000, Math.max(2000, 4 * (performance.now() - began))));
}

document.addEventListener("pointermove", (event) => { pointer = event; showValues(); });
document.documentElement.addEventListener("pointerleave", () => { pointer = null; showValues(); });
document.addEventListener("compositionstart", () => { isComposing = true; });
document.addEventListener("compositionend", () => { isComposing = false; });
document.addEventListener("selectionchange", showPause);
live.addEventListener("change", () => { sessionStorage.setItem("auto-refresh", live.checked); showPause(); });
live.checked = sessionStorage.getItem("auto-refresh") !== "false";
showPause();
setTimeout(turn, 2000);
