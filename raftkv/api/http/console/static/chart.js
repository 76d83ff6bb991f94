// A line chart over time. Pointing at it, or pressing the arrow keys, shows the values of that moment.

import { h, show, svg } from "./dom.js";
import { timeOfDay } from "./text.js";

const SIZE = 1000; // the plot's coordinates, which are stretched to fit
const TIME_STEPS_S = [30, 60, 120, 300, 600, 900];
const RECENT_S = 15;
const MIN_LINE = 0.02; // a line over a smaller share of the time axis is too short to notice

// The last value that was measured shortly before `now`, or undefined. points: Map(time -> value).
const latest = (points, now) => [...points].findLast(([time]) => time > now - RECENT_S)?.[1];

// `format` turns a value into text. `least`: the lowest top of the value axis. `select(time)` is called with the moment
// that the user points at, or with null.
export function chart({ title, explanation, format, least }, select) {
  const [moment, values, times, legend] = [
    h("span", { class: "moment" }), h("div", { class: "values" }), h("div", { class: "times" }), h("ul", { class: "legend" })];
  const picture = svg("svg", { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: "none" });
  const cursor = h("div", { class: "cursor", hidden: true });
  let [lines, span, selected] = [[], null, null];
  const share = (time) => (time - span.start) / (span.end - span.start);
  const selectNear = (time) => select(Math.min(span.end, Math.max(span.start, Math.round(time / span.step) * span.step)));
  const onPointer = (event) => {
    const box = plot.getBoundingClientRect();
    if (span) selectNear(span.start + ((event.clientX - box.left) / box.width) * (span.end - span.start));
  };
  const onKey = (event) => {
    const steps = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (steps && span && !event.altKey) selectNear((selected ?? span.end + span.step) + steps * span.step);
  };
  const plot = h("div", {
    class: "plot", tabindex: 0, role: "img", "aria-label": `${title}. The arrow keys select a time.`,
    onpointermove: onPointer, onpointerdown: onPointer, onkeydown: onKey, onblur: () => select(null),
    onpointerleave: (event) => event.pointerType === "touch" || select(null),
  }, picture, cursor);

  function showValuesAt(time) {
    selected = time;
    cursor.hidden = time === null;
    if (time !== null) place(cursor, "left", share(time));
    show(moment, time !== null && timeOfDay(time));
    show(legend, lines.map((line, at) => h("li", { class: `line-${at % 5}` }, `${line.name} `,
      h("b", null, time !== null ? format(line.points.get(time)) : line.figure ?? format(line.isCurrent ? latest(line.points, span.now) : undefined)))));
  }

  // newLines: [{name, points, isCurrent, figure}], where a figure replaces the latest point in the legend.
  // newSpan: {start, end, step, now} in seconds. marks: times to mark.
  function draw(newLines, newSpan, marks) {
    [lines, span] = [newLines, newSpan];
    const visible = lines.map((line) => [...line.points].filter(([time]) => time >= span.start && time <= span.end));
    const top = roundUp(Math.max(least, ...visible.flat().map(([, value]) => value)));
    const x = (time) => (share(time) * SIZE).toFixed(1);
    const y = (value) => (SIZE - (value / top) * SIZE).toFixed(1);
    const xy = ([time, value]) => `${x(time)} ${y(value)}`;
    const isShort = (run) => share(run.at(-1)[0]) - share(run[0][0]) < MIN_LINE;
    const paths = (runs, at) => [
      svg("path", { class: `line line-${at % 5}`, d: runs.map((run) => `M${run.map(xy).join("L")}`).join("") }),
      // Unlike a circle, the round cap of an empty segment is not stretched with the plot.
      svg("path", { class: `line dots line-${at % 5}`, d: runs.filter(isShort).flat().map((point) => `M${xy(point)}h0`).join("") }),
    ];
    const levels = [0, top / 2, top];
    show(picture,
      levels.map((value) => svg("path", { class: "rule", d: `M0 ${y(value)}H${SIZE}` })),
      marks.filter((time) => time >= span.start).map((time) => svg("path", { class: "mark", d: `M${x(Math.min(time, span.end))} 0V${SIZE}` })),
      visible.flatMap((points, at) => paths(runsOf(points, span.step), at)));
    show(values, levels.map((value) => place(h("span", null, value ? format(value) : "0"), "bottom", value / top)));
    show(times, labelledTimes(span).map(([time, text]) => place(h("span", null, text), "left", share(time))));
    showValuesAt(selected !== null && selected >= span.start ? selected : null);
  }

  const element = h("section", { class: "card chart" },
    h("h3", null, title, moment), h("div", { class: "axes" }, values, plot, times), legend,
    h("p", { class: "quiet" }, explanation));
  return { element, draw, showValuesAt };
}

// Splits [time, value] pairs at each missing sample.
function runsOf(points, step) {
  const runs = [];
  points.forEach((point, at) => (point[0] - points[at - 1]?.[0] === step ? runs.at(-1).push(point) : runs.push([point])));
  return runs;
}

function place(element, side, share) {
  element.style[side] = `${share * 100}%`;
  return element;
}

// The next number that, like its half, is round.
function roundUp(value) {
  const power = 10 ** Math.floor(Math.log10(value));
  return [1, 2, 4, 6, 8, 10].find((each) => each * power >= value * 0.999) * power;
}

function labelledTimes({ start, end }) {
  // Labels with seconds are wider, so fewer fit.
  const step = TIME_STEPS_S.find((each) => (end - start) / each < (each < 60 ? 3 : 5)) ?? TIME_STEPS_S.at(-1);
  const labels = [];
  for (let time = Math.ceil(start / step) * step; time <= end; time += step) labels.push([time, timeOfDay(time, step < 60)]);
  return labels;
}
