// Keeps the page fresh, and shows the values of all charts at the time under the pointer.
"use strict";

let pointer = null;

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

// The focus, open plans and the scroll positions of wide tables survive a refresh. A search that is being typed
// holds the refresh back.
async function refresh() {
  const answer = await fetch(location.href, { signal: AbortSignal.timeout(8000) });
  const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
  const search = document.getElementById("search");
  if (search && (search === document.activeElement || search.value !== search.defaultValue)) return;
  for (const summary of document.querySelectorAll("details[open] > summary")) {
    fresh.getElementById(summary.id)?.parentElement.setAttribute("open", "");
  }
  const focused = document.activeElement.id;
  const scrolled = [...document.querySelectorAll(".scroll")].map((one) => one.scrollLeft);
  document.querySelector("main").replaceChildren(...fresh.querySelector("main").childNodes);
  document.querySelectorAll(".scroll").forEach((one, index) => { one.scrollLeft = scrolled[index] ?? 0; });
  document.getElementById(focused)?.focus({ preventScroll: true });
  showValues();
}

// A page that takes the cluster long to make is fetched less often.
async function turn() {
  const began = performance.now();
  if (document.getElementById("live").checked && !document.hidden && getSelection().isCollapsed) {
    document.getElementById("silent").hidden = await refresh().then(() => true, () => false);
  }
  setTimeout(turn, Math.min(10000, Math.max(2000, 4 * (performance.now() - began))));
}

document.addEventListener("pointermove", (event) => { pointer = event; showValues(); });
document.documentElement.addEventListener("pointerleave", () => { pointer = null; showValues(); });
setTimeout(turn, 2000);
