// Leases, with their TTLs and attached keys.

import { call, decode } from "./api.js";
import { h, show, table } from "./dom.js";
import { keyLink } from "./place.js";
import { probed, read, setData } from "./quorum.js";
import { counted, duration, hex, visible, integer } from "./text.js";

const SHOWN = 100;
const MAX_KEYS = 5;

export function leases(root, fail) {
  const controller = new AbortController();
  const { signal } = controller;
  const result = h("div", null, h("p", { class: "quiet" }, "Loading …"));
  const load = async () => {
    try {
      if (await probed() === null) {
        setData("outdated");
        return show(result, h("p", null, "The leases are unknown without a quorum."));
      }
      const all = (await read("lease/leases", {}, signal)).leases ?? [];
      const rows = await details(all.slice(0, SHOWN), signal);
      show(result, rows.length === 0
        ? h("p", null, "There are no leases.")
        : table(`${counted(all.length, "lease")}${all.length > SHOWN ? `, of which ${SHOWN} are shown` : ""}`,
          [{ title: "Lease" }, { title: "Expires in", number: true }, { title: "Granted TTL", number: true }, { title: "Keys" }],
          rows));
    } catch (failure) {
      if (failure.isDenied) show(result, h("p", null, "Permission denied. To list the leases, you must be allowed to read all their keys."));
      else if (!signal.aborted) fail(failure);
    }
  };
  show(root,
    h("h1", null, "Leases"),
    h("p", { class: "quiet" }, "A lease deletes its keys when its client stops renewing it. Locks and heartbeats are built on leases."),
    h("p", { class: "tools" }, h("button", { type: "button", onclick: load }, "Refresh")),
    result);
  load();
  return () => controller.abort();
}

// The rows of those that have not expired, the next to expire first.
async function details(all, signal) {
  const responses = await Promise.all(all.map((lease) => call("lease/timetolive", { ID: lease.ID, keys: true }, signal)));
  return responses.filter((lease) => Number(lease.TTL ?? 0) >= 0).sort((a, b) => Number(a.TTL ?? 0) - Number(b.TTL ?? 0))
    .map((lease) => [h("code", null, hex(lease.ID)), duration(lease.TTL ?? 0), duration(lease.grantedTTL), links(lease.keys ?? [])]);
}

function links(keys) {
  const shown = keys.slice(0, MAX_KEYS).map((key) => h("li", null, h("a", { href: keyLink(decode(key)) }, visible(decode(key)))));
  if (keys.length > MAX_KEYS) shown.push(h("li", { class: "quiet" }, `and ${integer(keys.length - MAX_KEYS)} more`));
  return shown.length ? h("ul", { class: "plain" }, shown) : "none";
}
