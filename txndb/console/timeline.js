// Draws the timeline of a simulated run (see timeline.py). Times are microseconds. Text is only ever set as text.
"use strict";

const run = JSON.parse(document.getElementById("run").textContent);
const svg = document.getElementById("lanes");
const LEFT = 64, AXIS = 22, FAULT_ROW = 19, EVENT_ROW = 15, BAR_ROW = 9, STEP_ROW = 15, CHAR = 6.3, LISTED_MAX = 300;
const isEvent = (mark) => mark.kind === "election" || mark.kind === "action";
const laneName = (lane) => (lane ? `n${lane}` : "run");
const kindOf = (one) => (one.outcome === "ok" && one.is_slow ? "slow" : one.outcome);
const duration = (us) => (us < 1e6 ? `${+(us / 1e3).toPrecision(3)} ms` : `${+(us / 1e6).toPrecision(3)} s`);
const instant = (us) => `${(us / 1e6).toFixed(3)} s`;
const overlaps = (one) => one.end_us >= view[0] && one.start_us <= view[1];
let view, selected = null, dragFrom = null;

function add(parent, name, attributes = {}, text = "") {
  const element = document.createElementNS(parent.namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.textContent = text;
  return parent.appendChild(element);
}

// Gives each item the first row from `first` on in which it overlaps no other, and returns the first unused row.
function stack(items, first = 0) {
  const ends = [];
  for (const item of items) {
    const free = ends.findIndex((end) => end <= item.start_us);
    item.row = first + (free < 0 ? ends.length : free);
    ends[item.row - first] = item.end_us;
  }
  return first + ends.length;
}

// A lane has the states of its process in the first rows, and the other faults below them.
function laneOf(id) {
  const marks = run.marks.filter((mark) => mark.lane === id), faults = marks.filter((mark) => !isEvent(mark));
  const statements = run.statements.filter((one) => one.lane === id);
  const isState = (mark) => ["phase", "down", "starting"].includes(mark.kind);
  const faultRows = stack(faults.filter((mark) => !isState(mark)), stack(faults.filter(isState)));
  return { id, faults, statements, events: marks.filter(isEvent), faultRows, barRows: stack(statements) };
}

const lanes = [...new Set([...run.marks, ...run.statements].map((one) => one.lane))].sort((a, b) => a - b).map(laneOf);

const plotWidth = () => svg.clientWidth - LEFT;
const xOf = (us) => LEFT + plotWidth() * Math.min(1, Math.max(0, (us - view[0]) / (view[1] - view[0])));
const timeAt = (event) =>
  view[0] + (view[1] - view[0]) * (event.clientX - svg.getBoundingClientRect().left - LEFT) / plotWidth();

function bar(item, y, height, attributes, title) {
  const x = xOf(item.start_us), width = Math.max(2, xOf(item.end_us) - x);
  add(add(svg, "rect", { x, y, width, height, rx: 1.5, ...attributes }), "title", {}, title);
  return { x, width };
}

function label(text, box, y) {
  const room = Math.floor((box.width - 6) / CHAR), cut = text.length > room ? `${text.slice(0, room - 1)}…` : text;
  if (room >= 4) add(svg, "text", { x: box.x + 4, y, class: "label" }, cut);
}

function markText(mark) {
  const lasts = mark.end_us > mark.start_us ? ` for ${duration(mark.end_us - mark.start_us)}` : "";
  if (mark.kind === "election") {
    return `n${mark.lane} ${mark.text}, at ${instant(mark.end_us)}${lasts.replace("for", "after")}`;
  }
  return `${mark.lane ? `n${mark.lane} ` : ""}${mark.text}, at ${instant(mark.start_us)}${lasts}`;
}

// Events that are too close to tell apart share one label, which is left out where there is no room for it.
function drawEvents(events, y, chosen) {
  events.forEach((mark, index) => {
    const x = xOf(mark.end_us);
    add(svg, "rect", { x: xOf(mark.start_us), y: y - 1, width: x - xOf(mark.start_us), height: 2, class: mark.kind });
    if (mark.end_us > view[1]) return;
    const close = events.slice(0, index + 1).filter((other) => x - xOf(other.end_us) < 10);
    const diamond = add(svg, "path", { d: `M${x},${y - 5}l5,5 -5,5 -5,-5z`, class: mark.kind + chosen(mark) });
    add(diamond, "title", {}, close.map(markText).join("\n"));
    const names = [...new Set(close.map((one) => one.range_id || one.text.replace("operator: ", "")))];
    const text = (mark.range_id ? `range${names.length > 1 ? "s" : ""} ` : "") + names.join(", ");
    const next = xOf(Math.min(view[1], ...events.slice(index + 1).map((other) => other.start_us)));
    if (next - x > text.length * CHAR + 16) add(svg, "text", { x: x + 8, y }, text);
  });
}

function drawLane(lane, top) {
  const chosen = (mark) => (selected?.causes.some((index) => run.marks[index] === mark) ? " chosen" : "");
  const steps = (selected?.steps ?? []).filter((step) => step[0] === lane.id)
    .map(([, kind, text, start_us, end_us]) => ({ kind, text, start_us, end_us }));
  const eventsY = top + 5 + Math.max(1, lane.faultRows) * FAULT_ROW, barsY = eventsY + EVENT_ROW;
  const stepsY = barsY + lane.barRows * BAR_ROW + 3, bottom = stepsY + stack(steps) * STEP_ROW + 3;
  add(svg, "text", { x: 0, y: top + 14, class: "name" }, laneName(lane.id));
  for (const mark of lane.faults.filter(overlaps)) {
    const y = top + 5 + mark.row * FAULT_ROW, x = xOf(mark.start_us);
    if (mark.kind === "down") {
      add(svg, "rect", { x, y: top, width: xOf(mark.end_us) - x, height: bottom - top, class: "shade down" });
    }
    label(mark.text, bar(mark, y, 16, { class: `fault ${mark.kind}${chosen(mark)}` }, markText(mark)), y + 8);
  }
  drawEvents(lane.events.filter(overlaps), eventsY + 6, chosen);
  const shown = lane.statements.filter(overlaps), isPlain = (one) => kindOf(one) === "ok";
  for (const one of [...shown.filter(isPlain), ...shown.filter((other) => !isPlain(other))]) {
    const attributes = { class: kindOf(one) + (one === selected ? " chosen" : ""), "data-number": one.number };
    bar(one, barsY + one.row * BAR_ROW, 7, attributes, `${duration(one.end_us - one.start_us)}: ${one.text}`);
  }
  for (const step of steps.filter(overlaps)) {
    const y = stepsY + step.row * STEP_ROW, kind = step.kind === "work" ? "sync" : step.kind;
    const title = `${step.text}: ${duration(step.end_us - step.start_us)}`;
    label(step.text, bar(step, y, 13, { class: kind, "fill-opacity": 0.45 }, title), y + 7);
  }
  add(svg, "line", { x2: "100%", y1: bottom, y2: bottom });
  return bottom;
}

function drawAxis() {
  const least = (view[1] - view[0]) / Math.max(2, plotWidth() / 90), power = 10 ** Math.floor(Math.log10(least));
  const step = power * [1, 2, 5, 10].find((factor) => factor * power >= least);
  const digits = Math.max(0, 6 - Math.floor(Math.log10(step)));
  for (let us = Math.ceil(view[0] / step) * step; us < view[1]; us += step) {
    add(svg, "line", { x1: xOf(us), x2: xOf(us), y1: AXIS - 4, y2: "100%", class: "faint" });
    add(svg, "text", { x: xOf(us), y: 9, "text-anchor": "middle" }, `${(us / 1e6).toFixed(digits)} s`);
  }
  add(svg, "line", { x2: "100%", y1: AXIS, y2: AXIS });
}

function band(from, to) {
  svg.querySelector(".band")?.remove();
  add(svg, "rect", { x: xOf(from), y: AXIS, width: xOf(to) - xOf(from), height: "100%", class: "band" });
}

function addCauses(parent, one) {
  for (const mark of one.causes.map((index) => run.marks[index])) {
    const line = add(parent, "div");
    add(line, "i", { class: `key ${mark.kind}` });
    line.append(markText(mark));
  }
}

function list() {
  const only = document.getElementById("only").checked, body = document.getElementById("listed");
  const found = run.statements.filter((one) => overlaps(one) && !(only && kindOf(one) === "ok"));
  body.replaceChildren();
  for (const one of found.slice(0, LISTED_MAX)) {
    const row = add(body, "tr", { "data-number": one.number, tabindex: 0, "aria-selected": one === selected });
    add(row, "td", {}, instant(one.start_us));
    add(row, "td", {}, laneName(one.lane));
    const time = add(row, "td");
    add(time, "i", { class: `key ${kindOf(one)}` });
    time.append(duration(one.end_us - one.start_us));
    const text = add(row, "td");
    add(text, "code", {}, one.text.length > 120 ? `${one.text.slice(0, 120)}…` : one.text);
    if (one.error) add(text, "div", { class: "bad" }, one.error);
    add(row, "td", {}, one.waited_for);
    addCauses(add(row, "td"), one);
  }
  const more = found.length > LISTED_MAX ? `Zoom in to see the other ${found.length - LISTED_MAX}.` : "";
  document.getElementById("unlisted").textContent = found.length ? more : "There are none in view.";
}

function draw() {
  svg.replaceChildren();
  drawAxis();
  svg.setAttribute("height", lanes.reduce((top, lane) => drawLane(lane, top), AXIS) + 1);
  if (selected) band(selected.start_us, selected.end_us);
  list();
}

function show(from, to) {
  const length = Math.min(run.end_us || 1, Math.max(100, to - from));
  const start = Math.max(0, Math.min(from, run.end_us - length));
  view = [start, start + length];
  draw();
}

function describe(one) {
  const panel = document.getElementById("selected");
  panel.hidden = false;
  panel.replaceChildren();
  add(add(panel, "h2"), "code", {}, one.text);
  const took = `Sent to n${one.lane} at ${instant(one.start_us)}, took ${duration(one.end_us - one.start_us)}.`;
  add(panel, "p", {}, `${took} ${one.parameters && `Parameters: ${one.parameters}.`}`);
  if (one.error) add(panel, "p", { class: "bad" }, one.error);
  if (one.is_slow) add(panel, "p", {}, `Most of the time: ${one.waited_for}.`);
  addCauses(panel, one);
  if (!one.steps.length) return;
  const details = add(panel, "details");
  add(details, "summary", {}, `Steps (${one.steps.length})`);
  const table = add(details, "table");
  for (const [lane, , text, start, end] of one.steps) {
    const row = add(table, "tr");
    for (const cell of [`n${lane}`, text, `after ${duration(start - one.start_us)}`, `for ${duration(end - start)}`]) {
      add(row, "td", {}, cell);
    }
  }
}

// Selects the statement at an element, and zooms to it with some room for what came just before and after.
function select(target) {
  const number = target.closest("[data-number]")?.dataset.number;
  if (!number) return;
  selected = run.statements[number - 1];
  describe(selected);
  const margin = (selected.end_us - selected.start_us) / 2;
  show(selected.start_us - margin, selected.end_us + margin);
  svg.closest("section").scrollIntoView({ block: "nearest" });
}

svg.addEventListener("pointerdown", (event) => { dragFrom = event; });
addEventListener("pointercancel", () => { dragFrom = null; });
addEventListener("pointermove", (event) => {
  if (dragFrom) band(...[timeAt(dragFrom), timeAt(event)].sort((a, b) => a - b));
});
addEventListener("pointerup", (event) => {
  const from = dragFrom;
  dragFrom = null;
  if (from && Math.abs(event.clientX - from.clientX) > 4) show(...[timeAt(from), timeAt(event)].sort((a, b) => a - b));
  else if (from) select(from.target);
});
const listed = document.getElementById("listed");
listed.addEventListener("click", (event) => select(event.target));
listed.addEventListener("keydown", (event) => event.key === "Enter" && select(event.target));
const MOVES = { earlier: [-0.5, -0.5], later: [0.5, 0.5], in: [0.25, -0.25], out: [-1, 1], all: [-1e9, 1e9] };
for (const [id, [left, right]] of Object.entries(MOVES)) {
  document.getElementById(id).addEventListener("click", () => {
    const length = view[1] - view[0];
    show(view[0] + left * length, view[1] + right * length);
  });
}
document.getElementById("only").addEventListener("change", list);
addEventListener("resize", draw);

// The first view is the time in which the clients work, or all of a run that did not get that far.
const phase = (name) => run.marks.find((mark) => mark.kind === "phase" && mark.text === name);
show(phase("boot")?.end_us < run.end_us ? phase("boot").end_us : 0, phase("heal")?.end_us ?? run.end_us);
