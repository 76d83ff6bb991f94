// The links between members: a diagram, and the same as a table with both directions.

import { nameOf } from "./cluster.js";
import { h, svg, table } from "./dom.js";
import { milliseconds } from "./text.js";

const WIDTH = 380;
const [RADIUS_X, RADIUS_Y, MARGIN] = [150, 108, 50];
const MAX_LABELED = 5; // with more members the round trips would overlap
const MAX_NAME = 12;

const linkOf = (links, from, to) => links.find((each) => each.source === from.ID && each.target === to.ID);

export function linkSection({ members = [], links = [] }) {
  if (links.length === 0) return null;
  const cell = ({ state, round_trip_s: seconds }) => h("span", { class: `link-${state}` }, seconds ? milliseconds(seconds) : state);
  return [
    h("h2", null, "Links"),
    table("Median round trip from each member to its peers. Unknown: that member did not respond.",
      [{ title: "From" }, ...members.map((each) => ({ title: `to ${nameOf(each)}`, number: true }))],
      members.map((from) => [nameOf(from), ...members.map((to) => (from === to ? "" : cell(linkOf(links, from, to))))])),
  ];
}

export function diagram({ members = [], links = [] }) {
  if (links.length === 0) return null;
  const places = members.map((member, at) => {
    const angle = (2 * Math.PI * at) / members.length - (members.length === 2 ? Math.PI / 2 : 0);
    return { member, x: RADIUS_X * Math.sin(angle), y: -RADIUS_Y * Math.cos(angle) };
  });
  const edges = places.flatMap((one, at) => places.slice(at + 1).map((other) =>
    ({ one, other, ...combined([linkOf(links, one.member, other.member), linkOf(links, other.member, one.member)]) })));
  const top = Math.min(...places.map((each) => each.y)) - MARGIN;
  const bottom = Math.max(...places.map((each) => each.y)) + MARGIN;
  return h("figure", { class: "links", "aria-hidden": "true" },
    svg("svg", { viewBox: `${-WIDTH / 2} ${top} ${WIDTH} ${bottom - top}` },
      edges.map(({ one, other, state }) => svg("path", { class: `link-${state}`, d: `M${one.x} ${one.y}L${other.x} ${other.y}` })),
      members.length <= MAX_LABELED && edges.filter((each) => each.label).map(({ one, other, state, label }) => {
        const along = members.length === 4 ? 0.35 : 0.5; // the diagonals of a square cross in the middle
        return svg("text", { class: `link-${state}`, x: one.x + (other.x - one.x) * along, y: one.y + (other.y - one.y) * along }, label);
      }),
      places.map(node)),
    h("figcaption", null, [["up", "link up"], ["down", "down"], ["unknown", "unknown"]].map(([state, text]) =>
      h("span", null, h("i", { class: `link-${state}` }), text))));
}

// One line stands for both directions, and shows the worse one.
function combined(directions) {
  const any = (state) => directions.some((each) => each.state === state);
  if (any("down")) return { state: "down", label: any("up") && "one way" };
  if (!any("up")) return { state: "unknown" };
  const seconds = Math.max(...directions.map((each) => each.round_trip_s ?? 0));
  return { state: "up", label: seconds > 0 && milliseconds(seconds) };
}

function node({ member, x, y }) {
  const name = nameOf(member);
  const outwards = y > 1 ? 1 : -1;
  const isLeader = member.state === "leader";
  return svg("g", { class: isLeader ? "leads" : member.error ? "silent" : member.state === "no leader" && "leaderless" },
    svg("circle", { cx: x, cy: y, r: 12 }),
    // Names of members usually differ at their ends.
    svg("text", { class: "name", x, y: y + 25 * outwards }, name.length > MAX_NAME ? `…${name.slice(1 - MAX_NAME)}` : name),
    isLeader && svg("text", { class: "role", x, y: y + 41 * outwards }, "leader"));
}
