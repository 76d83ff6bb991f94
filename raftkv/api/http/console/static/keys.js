// Keys as a tree.

import { call, decode, encode } from "./api.js";
import { total } from "./cluster.js";
import { bar, h, show, table } from "./dom.js";
import { size, visible, whole } from "./text.js";

const PAGE = 500;
const QUICK = 200_000;
// To measure sizes, the member reads its whole store. Up to so many keys that is done without asking.

export const prefixLink = (bytes) => `#/keys/${encodeURIComponent(encode(bytes))}`;
export const keyLink = (bytes) => `#/key/${encodeURIComponent(encode(bytes))}`;

// Each part of a path as a link.
export function trail(bytes) {
  const parts = [h("a", { href: prefixLink("") }, "All keys")];
  let begin = 0;
  for (let at = bytes.indexOf("/", 1); at >= 0; at = bytes.indexOf("/", at + 1)) {
    parts.push(" › ", h("a", { href: prefixLink(bytes.slice(0, at + 1)) }, visible(bytes.slice(begin, at + 1))));
    begin = at + 1;
  }
  if (begin < bytes.length) parts.push(" › ", visible(bytes.slice(begin)));
  return h("nav", { class: "trail", "aria-label": "Where this is" }, parts);
}

export function keys(root, fail, prefix, settings) {
  let isOver = false;
  let sizes = null;
  const found = [];
  const list = h("div");
  const more = h("button", { type: "button", hidden: true }, "Show more");
  const measure = h("button", { type: "button", title: "The member reads its whole store for that" }, "Measure sizes");
  const order = h("button", { type: "button", hidden: true }, "Largest first");
  let next = "";
  let byWeight = false;

  const weight = (child) => Number(!child.is_prefix ? child.bytes : sizes ? sizes.get(decode(child.name)) ?? 0 : child.keys);
  const draw = () => {
    const sorted = byWeight ? found.toSorted((a, b) => weight(b) - weight(a)) : found;
    const largest = Math.max(1, ...found.filter((child) => child.is_prefix).map(weight));
    show(list, found.length === 0
      ? h("p", { class: "quiet" }, "There are no keys here.")
      : table(next ? `The first ${whole(found.length)}` : found.length === 1 ? "1 entry" : `${whole(found.length)} entries`, [{ title: "Name" }, { title: "Keys", number: true }, { title: "Size", number: true }],
        sorted.map((child) => row(prefix, child, sizes, largest))));
    more.hidden = !next;
    order.hidden = found.length < 2;
  };
  const load = async () => {
    more.disabled = true;
    try {
      const answer = await call("inspect/children", { prefix: encode(prefix), start: encode(next), limit: PAGE });
      if (isOver) return;
      found.push(...(answer.children ?? []));
      next = decode(answer.next);
      draw();
    } catch (failure) {
      if (!isOver) fail(failure);
    }
    more.disabled = false;
  };
  const weigh = async () => {
    measure.disabled = true;
    measure.textContent = "Measuring …";
    try {
      const answer = await call("inspect/usage", { prefix: encode(prefix), depth: 1 });
      sizes = new Map((answer.prefixes ?? []).map((each) => [decode(each.prefix), Number(each.bytes ?? 0)]));
      measure.hidden = true;
      if (!isOver) draw();
    } catch (failure) {
      measure.textContent = failure.message;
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
    trail(prefix),
    h("h1", null, prefix ? visible(prefix) : "Keys"),
    h("p", { class: "quiet" }, "A slash divides keys, as folders. The size of a folder has all its revisions that are not compacted."),
    h("p", { class: "tools" }, order, measure, settings.may_write && h("a", { class: "button", href: keyLink(`${prefix}new`) }, "New key")),
    list, more);
  load().then(() => !isOver && total("etcd_debugging_mvcc_keys_total") <= QUICK && weigh());
  return () => { isOver = true; };
}

function row(prefix, child, sizes, largest) {
  const name = decode(child.name);
  const below = visible(name.slice(prefix.length) || name);
  if (!child.is_prefix) return [h("a", { href: keyLink(name) }, below), "", size(child.bytes)];
  const bytes = sizes?.get(name);
  return [
    h("a", { href: prefixLink(name), class: "folder" }, below),
    sizes ? whole(child.keys) : bar(Number(child.keys) / largest, whole(child.keys)),
    sizes ? bar((bytes ?? 0) / largest, size(bytes)) : "",
  ];
}
