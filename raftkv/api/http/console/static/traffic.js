// The busiest clients and prefixes, counted by the members while this view is open.

import { call, decode } from "./api.js";
import { nameOf, state } from "./cluster.js";
import { bar, h, show, table } from "./dom.js";
import { followParameters, linkWith, parameter, prefixLink } from "./place.js";
import { rate, size, visible } from "./text.js";

const SECONDS = 2;
const DEPTHS = ["1", "2", "3", "4", "5"];
const SHOWN = 20;
// If there are more than SHOWN prefixes, those with a smaller share are counted in their parents, as in prefix_tree.py.
const MIN_SHARE = 1 / (4 * SHOWN);
const MESSAGES = ["writes", "reads", "events", "others"];
const BYTES = ["written_bytes", "read_bytes"];
const TITLES = { writes: "Writes/s", reads: "Reads/s", events: "Events/s", others: "Other/s", written_bytes: "In/s", read_bytes: "Out/s" };
const OTHER_CLIENTS = "(other clients)";

const sum = (rows) => Object.fromEntries([...MESSAGES, ...BYTES, "connections"].map((field) =>
  [field, rows.reduce((total, row) => total + (row[field] ?? 0), 0)]));

// The rows of all members, as rates. Each member reports how long it has counted.
const ratesOf = (responses, list) => responses.flatMap((response) => (response[list] ?? []).map((row) =>
  ({ ...row, ...Object.fromEntries([...MESSAGES, ...BYTES].map((field) => [field, Number(row[field] ?? 0) / response.seconds])) })));

// Sums the rows under each of their names. The share is that of the messages or of the bytes, whichever is larger.
function ranked(rows, namesOf) {
  const groups = new Map();
  for (const row of rows) {
    for (const name of namesOf(row)) (groups.get(name) ?? groups.set(name, []).get(name)).push(row);
  }
  const all = sum(rows);
  const amount = (row, fields) => fields.reduce((total, field) => total + row[field], 0);
  return [...groups].map(([name, group]) => {
    const row = { ...group[0], ...sum(group), name, group };
    return { ...row, share: Math.max(...[MESSAGES, BYTES].map((fields) => amount(row, fields) / (amount(all, fields) || 1))) };
  }).sort((a, b) => b.share - a.share || a.name.length - b.name.length);
}

// A prefix and its ancestors, from the top. Keys without a slash have only the empty prefix.
function lineage(prefix) {
  const found = [];
  for (let at = prefix.indexOf("/", 1); at >= 0; at = prefix.indexOf("/", at + 2)) found.push(prefix.slice(0, at + 1));
  return found.length ? found : [""];
}

// A tree in which each prefix includes those below it.
function prefixRows(rows) {
  const all = ranked(rows, (row) => lineage(decode(row.prefix)));
  const kept = all.length > SHOWN ? all.slice(0, SHOWN).filter((row) => row.share >= MIN_SHARE) : all;
  const names = new Set(kept.map((row) => row.name).filter(Boolean));
  const childrenOf = (parent) => kept.filter((row) => row.name && (lineage(row.name).at(-2) ?? "") === parent);
  const below = (parent, level) => childrenOf(parent).flatMap((row) => {
    const children = childrenOf(row.name);
    // Its only child says the same, more precisely.
    if (children.length === 1 && children[0].group.length === row.group.length) return below(row.name, level);
    const label = h("a", { href: prefixLink(row.name), class: "nested" }, visible(row.name));
    label.style.marginLeft = `${level * 1.25}rem`;
    return [{ ...row, label }, ...below(row.name, level + 1)];
  });
  const rest = rows.filter((row) => !names.has(lineage(decode(row.prefix))[0]));
  return [...below("", 0), ...(rest.length ? [{ ...sum(rest), label: "(other keys)" }] : [])];
}

function clientRows(rows) {
  const all = ranked(rows, (row) => [JSON.stringify([row.user || row.certificate, row.address])]);
  const kept = all.filter((row) => row.address !== OTHER_CLIENTS).slice(0, SHOWN);
  const rest = all.filter((row) => !kept.includes(row));
  const label = (client) => {
    const name = client.user || client.certificate;
    const address = `${client.address || "Unix socket"}${client.connections > 1 ? `, ${client.connections} connections` : ""}`;
    return name ? `${name} (${address})` : address;
  };
  return [...kept.map((row) => ({ ...row, label: label(row) })), ...(rest.length ? [{ ...sum(rest), label: OTHER_CLIENTS }] : [])];
}

function rateTable(caption, title, rows, fields) {
  if (!rows.length) return h("p", { class: "quiet" }, `${title}: no requests.`);
  const most = (group) => Math.max(...rows.flatMap((row) => group.map((field) => row[field])));
  const [mostMessages, mostBytes] = [most(MESSAGES), most(BYTES)];
  const cell = (row, field) => {
    if (!row[field]) return h("span", { class: "zero" }, "0");
    return BYTES.includes(field) ? bar(row[field] / mostBytes, size(row[field])) : bar(row[field] / mostMessages, rate(row[field]));
  };
  return table(caption, [{ title }, ...fields.map((field) => ({ title: TITLES[field], number: true }))],
    rows.map((row) => [row.label, ...fields.map((field) => cell(row, field))]));
}

export function traffic(root, fail) {
  const controller = new AbortController();
  const depth = () => DEPTHS.find((each) => each === parameter("depth")) ?? "2";
  const result = h("div", { class: "traffic" }, h("p", { class: "quiet" }, "Counting …"));
  const choice = h("select", { onchange: () => { location.hash = linkWith({ depth: choice.value }); } },
    DEPTHS.map((each) => h("option", { selected: each === depth() }, each)));
  followParameters(() => { choice.value = depth(); }, controller.signal);
  show(root,
    h("h1", null, "Traffic"),
    h("p", { class: "quiet" }, "Requests and watch events on all members. They are counted only while this page is open."),
    h("p", { class: "tools" }, h("label", null, "Prefix depth: ", choice)),
    result);

  const poll = async () => {
    while (!controller.signal.aborted) {
      try {
        const { members } = state.response ?? await call("inspect/cluster", {}, controller.signal);
        const asked = members.filter((member) => !member.error);
        const responses = await Promise.allSettled(asked.map((member) =>
          call("inspect/requests", { seconds: SECONDS, depth: Number(depth()), member_id: member.ID }, controller.signal)));
        if (controller.signal.aborted) return;
        const found = responses.filter((each) => each.status === "fulfilled").map((each) => each.value);
        if (!found.length) return fail(responses[0].reason);
        const missing = members.filter((member) => responses[asked.indexOf(member)]?.status !== "fulfilled");
        show(result,
          missing.length > 0 && h("p", { role: "status" }, `The clients of ${missing.map(nameOf).join(", ")} are missing.`),
          rateTable("Prefixes. Each includes those below it.", "Prefix", prefixRows(ratesOf(found, "prefixes")),
            [...MESSAGES.filter((field) => field !== "others"), ...BYTES]),
          rateTable("Clients. Other: lease renewals and other requests without keys.", "Client", clientRows(ratesOf(found, "clients")),
            [...MESSAGES, ...BYTES]));
      } catch (failure) {
        if (!controller.signal.aborted) fail(failure);
        return;
      }
    }
  };
  poll();
  return () => controller.abort();
}
