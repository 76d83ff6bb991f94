// Leases, with their TTLs and attached keys.

import { call, decode } from "./api.js";
import { h, show, table } from "./dom.js";
import { keyLink } from "./keys.js";
import { counted, duration, hex, visible, integer } from "./text.js";

const SHOWN = 100;
const MAX_KEYS = 5;

export function leases(root, fail) {
  let isClosed = false;
  const result = h("div", null, h("p", { class: "quiet" }, "Loading …"));
  const load = async () => {
    try {
      const all = (await call("lease/leases")).leases ?? [];
      const responses = await Promise.all(all.slice(0, SHOWN).map((lease) => call("lease/timetolive", { ID: lease.ID, keys: true })));
      if (isClosed) return;
      const found = responses.filter((lease) => Number(lease.TTL ?? 0) > 0).sort((a, b) => Number(a.TTL) - Number(b.TTL));
      show(result, found.length === 0
        ? h("p", null, "There are no leases.")
        : table(`${counted(all.length, "lease")}${all.length > SHOWN ? `, of which ${SHOWN} are shown` : ""}`,
          [{ title: "Lease" }, { title: "Expires in", number: true }, { title: "Granted TTL", number: true }, { title: "Keys" }],
          found.map((lease) => [h("code", null, hex(lease.ID)), duration(lease.TTL), duration(lease.grantedTTL), links(lease.keys ?? [])])));
    } catch (failure) {
      if (!isClosed) fail(failure);
    }
  };
  show(root,
    h("h1", null, "Leases"),
    h("p", { class: "quiet" }, "A lease deletes its keys when its client stops renewing it. Locks and heartbeats are built on leases."),
    h("p", { class: "tools" }, h("button", { type: "button", onclick: load }, "Refresh")),
    result);
  load();
  return () => { isClosed = true; };
}

function links(keys) {
  const shown = keys.slice(0, MAX_KEYS).map((key) => h("li", null, h("a", { href: keyLink(decode(key)) }, visible(decode(key)))));
  if (keys.length > MAX_KEYS) shown.push(h("li", { class: "quiet" }, `and ${integer(keys.length - MAX_KEYS)} more`));
  return shown.length ? h("ul", { class: "plain" }, shown) : "none";
}
