// Keys as a tree.

import { call, decode, encode } from "./api.js";
import { total } from "./cluster.js";
import { bar, h, show, table } from "./dom.js";
import { size, visible, integer } from "./text.js";

const PAGE = 500;
// Measuring sizes scans the whole store. Up to this many keys it starts automatically.
const MAX_AUTO_MEASURE_KEYS = 200_000;

export const prefixLink = (bytes) => `#/keys/${encodeURIComponent(encode(bytes))}`;
export const keyLink = (bytes) => `#/key/${encodeURIComponent(encode(bytes))}`;

// Breadcrumbs: a link for each path segment.
export function breadcrumbs(bytes) {
  const parts = [h("a", { href: prefixLink("") }, "All keys")];
  let begin = 0;
  for (let at = bytes.indexOf("/", 1); at >= 0; at = bytes.indexOf("/", at + 1)) {
    parts.push(" › ", h("a", { href: prefixLink(bytes.slice(0, at + 1)) }, visible(bytes.slice(begin, at + 1))));
    begin = at + 1;
  }
  if (begin < bytes.length) parts.push(" › ", visible(bytes.slice(begin)));
  return h("nav", { class: "trail", "aria-label": "Breadcrumb" }, parts);
}

export function keys(root, fail, prefix, settings) {
  let isClosed = false;
  let sizes = null;
  const found = [];
  const list = h("div");
  const more = h("button", { type: "button", hidden: true }, "Show more");
  const measure = h("button", { type: "button", title: "Scans the member's whole store" }, "Measure sizes");
  const order = h("button", { type: "button", hidden: true }, "Largest first");
  let next = "";
  let byWeight = false;

  const weight = (child) => Number(!child.is_prefix ? child.bytes : sizes ? sizes.get(decode(child.name)) ?? 0 : child.keys);
  const draw = () => {
    const sorted = byWeight ? found.toSorted((a, b) => weight(b) - weight(a)) : found;
    const largest = Math.max(1, ...found.filter((child) => child.is_prefix).map(weight));
    show(list, found.length === 0
      ? h("p", { class: "quiet" }, "There are no keys here.")
      : table(next ? `The first ${integer(found.length)}` : found.length === 1 ? "1 entry" : `${integer(found.length)} entries`, [{ title: "Name" }, { title: "Keys", number: true }, { title: "Size", number: true }],
        sorted.map((child) => row(prefix, child, sizes, largest))));
    more.hidden = !next;
    order.hidden = found.length < 2;
  };
  const load = async () => {
    more.disabled = true;
    try {
      const response = await call("inspect/children", { prefix: encode(prefix), start: encode(next), limit: PAGE });
      if (isClosed) return;
      found.push(...(response.children ?? []));
      next = decode(response.next);
      draw();
    } catch (failure) {
      if (!isClosed) fail(failure);
    }
    more.disabled = false;
  };
  const weigh = async () => {
    measure.disabled = true;
    measure.textContent = "Measuring …";
    try {
      const response = await call("inspect/usage", { prefix: encode(prefix), depth: 1 });
      sizes = new Map((response.prefixes ?? []).map((each) => [decode(each.prefix), Number(each.bytes ?? 0)]));
      measure.hidden = true;
      if (!isClosed) draw();
    } catch (failure) {
      show(measure, failure.message);
    }
  };
  more.addEventListener("click", load);
  order.addEventListener("click", () => {
    byWeight = !byWeight;
    order.textContent = byWeight ? "By name" : "Largest first";
    draw();
  });
  measure.addEventListener("click", weigh);
  show(root,
    breadcrumbs(prefix),
    h("h1", null, prefix ? visible(prefix) : "Keys"),
    h("p", { class: "quiet" }, "Keys are grouped into folders at each slash. A folder's size includes all revisions that are not yet compacted."),
    h("p", { class: "tools" }, order, measure, settings.may_write && h("a", { class: "button", href: keyLink(`${prefix}new`) }, "New key")),
    list, more);
  load().then(() => !isClosed && total("etcd_debugging_mvcc_keys_total") <= MAX_AUTO_MEASURE_KEYS && weigh());
  return () => { isClosed = true; };
}

function row(prefix, child, sizes, largest) {
  const name = decode(child.name);
  const below = visible(name.slice(prefix.length) || name);
  if (!child.is_prefix) return [h("a", { href: keyLink(name) }, below), "", size(child.bytes)];
  const bytes = sizes?.get(name);
  return [
    h("a", { href: prefixLink(name), class: "folder" }, below),
    sizes ? integer(child.keys) : bar(Number(child.keys) / largest, integer(child.keys)),
    sizes ? bar((bytes ?? 0) / largest, size(bytes)) : "",
  ];
}
