// The busiest clients and prefixes, counted by the members while this view is open.

import { call, decode } from "./api.js";
import { state } from "./cluster.js";
import { bar, h, show, table } from "./dom.js";
import { prefixLink } from "./keys.js";
import { rate, size, visible } from "./text.js";

const SECONDS = 2;
const SHOWN = 20;

const names = (client) => {
  const name = client.user || client.certificate;
  const address = `${client.address || "Unix socket"}${client.connections > 1 ? `, ${client.connections} connections` : ""}`;
  return name ? `${name} (${address})` : address;
};

function summed(responses, list, nameOf) {
  const sums = new Map();
  for (const each of responses.flatMap((response) => response[list] ?? [])) {
    const name = nameOf(each);
    const sum = sums.get(name) ?? { name, writes: 0, reads: 0, written_bytes: 0, read_bytes: 0, others: 0 };
    for (const field of ["writes", "reads", "written_bytes", "read_bytes", "others"]) sum[field] += Number(each[field] ?? 0);
    sums.set(name, sum);
  }
  return [...sums.values()].sort((a, b) => b.writes + b.reads + b.others - a.writes - a.reads - a.others);
}

export function traffic(root, fail) {
  const controller = new AbortController();
  let depth = 2;
  const result = h("div", null, h("p", { class: "quiet" }, "Counting …"));
  const choice = h("select", { onchange: (event) => { depth = Number(event.target.value); } },
    [1, 2, 3, 4, 5].map((each) => h("option", { value: each, selected: each === depth }, each)));
  show(root,
    h("h1", null, "Traffic"),
    h("p", { class: "quiet" }, "Current client requests on all members. They are counted only while this page is open."),
    h("p", { class: "tools" }, h("label", null, "Prefix depth: ", choice)),
    result);

  const poll = async () => {
    while (!controller.signal.aborted) {
      const ids = (state.response?.members ?? [{ ID: "0" }]).filter((member) => !member.error).map((member) => member.ID);
      try {
        const responses = await Promise.allSettled(
          ids.map((id) => call("inspect/requests", { seconds: SECONDS, depth, member_id: id }, controller.signal)));
        if (controller.signal.aborted) return;
        const found = responses.filter((each) => each.status === "fulfilled").map((each) => each.value);
        if (!found.length) return fail(responses[0].reason);
        show(result,
          rows("Prefixes", "Prefix", summed(found, "prefixes", (each) => decode(each.prefix)), (name) =>
            (name ? h("a", { href: prefixLink(name) }, visible(name)) : "(keys without a slash)")),
          rows("Clients", "Client", summed(found, "clients", names), (name) => name));
      } catch (failure) {
        if (!controller.signal.aborted) fail(failure);
        return;
      }
    }
  };
  poll();
  return () => controller.abort();
}

function rows(caption, title, sums, shown) {
  if (!sums.length) return h("p", { class: "quiet" }, `${caption}: no requests.`);
  const most = Math.max(1, ...sums.map((each) => each.writes));
  return table(caption, [
    { title }, { title: "Writes/s", number: true }, { title: "Reads/s", number: true }, { title: "In/s", number: true }, { title: "Out/s", number: true },
  ], sums.slice(0, SHOWN).map((each) => [
    shown(each.name),
    bar(each.writes / most, rate(each.writes / SECONDS)),
    rate(each.reads / SECONDS),
    size(each.written_bytes / SECONDS),
    size(each.read_bytes / SECONDS),
  ]));
}
