// The charts and the events on the overview.

import { chart } from "./chart.js";
import { nameOf } from "./cluster.js";
import { h, show, table } from "./dom.js";
import { keep, kept } from "./place.js";
import { points, sampling } from "./samples.js";
import { ago, milliseconds, rate, timestamp } from "./text.js";

const RATE = { format: rate, least: 2 };
const LATENCY = { format: milliseconds, least: 0.002 };
const MEASURES = {
  writes_per_s: { ...RATE, title: "Writes per second", explanation: "Keys put or deleted in the cluster." },
  write_p99_s: { ...LATENCY, title: "Write latency, p99", explanation: "From arrival until applied or timed out." },
  sync_p99_s: { ...LATENCY, title: "WAL fsync, p99", explanation: "Every write waits for it.", figure: (member) => member.fsync },
  reads_per_s: { ...RATE, title: "Reads per second", explanation: "By the member that served them." },
  read_p99_s: { ...LATENCY, title: "Read latency, p99", explanation: "The wait for the leader to confirm a read.", needsPeers: true },
  round_trip_s: { ...LATENCY, title: "Round trip", explanation: "The recent median, to the farthest peer.", needsPeers: true },
};
const PERIODS = [["5 min", 300], ["15 min", 900], ["1 hour", 3600]];
const MIN_PERIOD_S = 60;
const FIRST_EVENTS = 8;

export function charts() {
  let [period, response] = [kept().period ?? 3600, null];
  const select = (time) => all.forEach(([, each]) => each.showValuesAt(time));
  const all = Object.entries(MEASURES).map(([name, measure]) => [name, chart(measure, select)]);
  const buttons = PERIODS.map(([name, seconds]) =>
    h("button", { type: "button", onclick: () => { period = seconds; keep({ period }); if (response) draw(response); } }, name));

  function draw(newResponse) {
    response = newResponse;
    const [members, step] = [response.members ?? [], sampling.step];
    const times = members.flatMap((member) => [...points(member, "reads_per_s").keys()]);
    const now = Math.floor(Number(response.time) / step) * step;
    const end = times.includes(now) ? now : now - step; // the newest samples may not have arrived yet
    // The axis is no longer than the data, so that the lines of a new cluster are not squeezed into a corner.
    const span = { start: Math.max(end - period, Math.min(end - MIN_PERIOD_S, ...times)), end, step, now: Number(response.time) };
    const elections = (response.events ?? []).filter((each) => each.kind === "election").map((each) => each.time);
    for (const [name, each] of all) {
      const lines = members.map((member) =>
        ({ name: nameOf(member), points: points(member, name), isCurrent: !member.error, figure: MEASURES[name].figure?.(member) }));
      each.element.hidden = members.length === 1 && MEASURES[name].needsPeers === true;
      each.draw(name === "writes_per_s" ? [median(lines)] : lines, span, elections);
    }
    buttons.forEach((button, at) => button.setAttribute("aria-pressed", PERIODS[at][1] === period));
  }

  const element = h("div", null,
    h("div", { class: "heading" }, h("h2", null, "Load and latency"), h("span", { class: "quiet" }, "Dashed lines mark elections."),
      h("div", { class: "periods", role: "group", "aria-label": "Period" }, buttons)),
    h("div", { class: "grid charts" }, all.map(([, each]) => each.element)));
  return { element, draw };
}

// Every member applies every write. The median ignores one that has stalled or is catching up.
function median(lines) {
  const times = [...new Set(lines.flatMap((line) => [...line.points.keys()]))].sort((a, b) => a - b);
  const middle = (time) => {
    const values = lines.flatMap((line) => line.points.get(time) ?? []).sort((a, b) => a - b);
    return values[(values.length - 1) >> 1];
  };
  return { name: "cluster", points: new Map(times.map((time) => [time, middle(time)])), isCurrent: true };
}

export function events() {
  let [showsAll, response, drawn] = [false, null, ""];
  const list = h("div", { class: "events" });
  const more = h("button", { type: "button", hidden: true, onclick: () => { showsAll = !showsAll; draw(response); } });

  function draw(newResponse) {
    response = newResponse;
    const found = response.events ?? [];
    const rows = found.slice(0, showsAll ? undefined : FIRST_EVENTS).map((each) => [timestamp(each.time), ago(response.time - each.time), each.kind, each.text]);
    more.hidden = found.length <= FIRST_EVENTS;
    more.textContent = showsAll ? "Show fewer" : `Show all ${found.length}`;
    // Redraw only on a change: the user may be selecting text.
    if (drawn === JSON.stringify(rows)) return;
    drawn = JSON.stringify(rows);
    show(list, table("As the reachable members know them. A member that cannot be reached may be down or cut off",
      [{ title: "Time" }, { title: "Kind" }, { title: "Event" }],
      rows.map(([time, age, kind, text]) => [[time, " ", h("span", { class: "quiet" }, age)], h("span", { class: "kind", "data-kind": kind }, kind), text])));
  }

  return { element: h("div", null, h("h2", null, "Events"), list, more), draw };
}
