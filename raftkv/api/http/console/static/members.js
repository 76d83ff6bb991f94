// The members on the overview: one row each beside the diagram, and a table of details further down.

import { nameOf, state } from "./cluster.js";
import { bar, h, table } from "./dom.js";
import { diagram } from "./links.js";
import { ago, duration, milliseconds, size, integer, timestamp, withoutPaths } from "./text.js";

const STATES = {
  leader: ["Leader", "orders all writes"],
  follower: ["Follower", "replicates and votes"],
  learner: ["Learner", "does not vote yet"],
  "no leader": ["No leader", "cannot reach one"],
  "not serving": ["Not serving", "clients must use another member"],
  starting: ["Starting", "does not serve yet"],
  down: ["Unreachable", "down or partitioned"],
  repairing: ["Offline", "repairing corrupt data"],
  unreachable: ["Unreachable", "from this member"],
  "not started": ["Not started", "since it was added"],
};
const STALLED = ["Disk stalled", "cannot apply changes"];
// `cell` returns a value, and a note that says what kind of value it is.
const COLUMNS = [
  { title: "Apply lag", cell: lag, explanation: "Committed entries that this member has not applied yet" },
  { title: "WAL fsync", cell: fsync, explanation: "Every write waits for it. The p99 of the last 15 seconds with writes, or else the mean since the member started. With the default election timeout, a p99 of 0.5 s needs attention" },
  { title: "Round trip", cell: roundTrip, explanation: "The recent median, to the farthest connected peer", needsPeers: true },
  { title: "Store", cell: store, explanation: "At the quota, the cluster rejects puts" },
];

const noted = (value, note) => [h("div", null, value), note && h("small", null, note)];

export function memberSection(response) {
  const members = response.members ?? [];
  const columns = COLUMNS.filter((each) => members.length > 1 || !each.needsPeers);
  const row = (member) => {
    const [title, note] = STATES[member.state] ?? [member.state];
    return h("tr", { class: `member is-${member.state.replaceAll(" ", "-")}${member.is_disk_stalled ? " stalled" : ""}` },
      h("th", { scope: "row" }, name(member, response.header?.member_id)),
      h("td", { class: "state" }, member.is_disk_stalled ? noted(`${title}. ${STALLED[0]}`, STALLED[1]) : noted(title, note)),
      member.error
        ? h("td", { class: "quiet error", colspan: columns.length }, `No data: ${withoutPaths(member.error)}`)
        : columns.map(({ cell }) => h("td", { class: "number" }, noted(...cell(member)))));
  };
  return [
    diagram(response),
    h("div", { class: "scroll" }, h("table", null,
      h("thead", null, h("tr", null, h("th", { scope: "col" }, "Member"), h("th", { scope: "col" }, "State"),
        columns.map(({ title, explanation }) => h("th", { scope: "col", class: "number", title: explanation }, title)))),
      h("tbody", null, members.map(row)))),
  ];
}

// Links to the member's own console, which shows its side of a partition.
function name(member, servingId) {
  const url = state.others.find((each) => each.name === nameOf(member))?.url;
  return noted(url ? h("a", { href: url, title: "Open its console" }, nameOf(member)) : nameOf(member), member.ID === servingId && "this console");
}

// Zero only says that no member in sight has more, which is also true of a whole minority.
function lag(member) {
  const behind = Number(member.entries_behind ?? 0);
  const entries = `${integer(behind)} ${behind === 1 ? "entry" : "entries"}`;
  if (member.is_replicating && !state.error) return [behind ? entries : "up to date"];
  return [h("span", { class: "doubtful" }, behind ? `≥ ${entries}` : "unknown"), "may lack writes"];
}

function fsync(member) {
  return [member.fsync ?? "none yet"];
}

function roundTrip(member) {
  return member.round_trip_s ? [milliseconds(member.round_trip_s), "farthest peer"] : ["none", "no peer replies"];
}

function store(member) {
  const [used, quota] = [Number(member.store_bytes ?? 0), Number(member.quota_bytes ?? 0)];
  return quota ? [bar(used / quota, size(used), used / quota > 0.8 ? "full" : ""), `of ${size(quota)}`] : [size(used)];
}

export function detailSection({ members = [], time: now }) {
  const urls = (list = []) => list.map((url) => h("div", null, url));
  const past = (time, otherwise) => (time ? h("span", { title: timestamp(time) }, ago(Number(now) - Number(time))) : otherwise);
  const reported = (cell) => (member) => (member.error ? h("span", { class: "quiet" }, "unknown") : cell(member));
  const columns = [
    ["Member", nameOf],
    ["Client URL", (member) => urls(member.client_urls)],
    ["Peer URL", (member) => urls(member.peer_urls)],
    ["Last scrub", reported((member) => past(member.last_scrub_time, "none yet"))],
    ["Last repair", reported((member) => past(member.last_repair_time, "never"))],
    members.some((member) => Number(member.certificate_end_s ?? 0)) && ["Certificate", reported(expiry)],
    ["Version", reported((member) => h("span", { title: member.version }, member.version.split("+")[0]))],
  ].filter(Boolean);
  return [
    h("h2", null, "Member details"),
    table("A scrub checks all stored data against its checksums. A repair replaces corrupt data.",
      columns.map(([title]) => ({ title })), members.map((member) => columns.map(([, cell]) => cell(member)))),
  ];
}

function expiry(member) {
  const end = Number(member.certificate_end_s ?? 0);
  const left = end - Date.now() / 1000;
  return !end ? "none" : left > 0 ? `expires in ${duration(left)}` : "expired";
}
