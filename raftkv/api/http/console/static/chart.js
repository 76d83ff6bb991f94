// A small line chart of the last few minutes.

import { h, svg } from "./dom.js";

const WIDTH = 300;
const HEIGHT = 72;

// lines: [{name, values}], where a value may be null. `shown` formats a value.
export function chart(title, explanation, lines, shown) {
  const highest = Math.max(...lines.flatMap((line) => line.values.filter((value) => value !== null)), 0);
  const top = highest * 1.1 || 1;
  const drawn = lines.map((line, at) => svg("path", { d: path(line.values, top), class: `line line-${at % 5}` }));
  const now = lines.map((line) => line.values.at(-1) ?? null);
  const legend = lines.length > 1 && h("ul", { class: "legend" },
    lines.map((line, at) => h("li", { class: `line-${at % 5}` }, `${line.name} `, h("b", null, shown(now[at])))));
  const label = `${title}: ${lines.map((line, at) => `${line.name} ${shown(now[at])}`).join(", ")}`;
  return h("section", { class: "card chart" },
    h("h3", null, title, lines.length === 1 && h("b", { class: "now" }, shown(now[0]))),
    svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": label }, drawn),
    legend,
    h("p", { class: "quiet" }, explanation, highest > 0 && ` Scale: 0 to ${shown(top)}.`));
}

function path(values, top) {
  const step = WIDTH / Math.max(values.length - 1, 1);
  let begins = true;
  return values.map((value, at) => {
    if (value === null) {
      begins = true;
      return "";
    }
    const point = `${begins ? "M" : "L"}${(at * step).toFixed(1)} ${(HEIGHT - (value / top) * HEIGHT).toFixed(1)}`;
    begins = false;
    return point;
  }).join("");
}
