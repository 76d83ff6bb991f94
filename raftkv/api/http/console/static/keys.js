// Keys as a tree.

import { call, decode, encode } from "./api.js";
import { bar, h, show, table } from "./dom.js";
import { editor } from "./editor.js";
import { followParameters, keep, kept, keyLink, linkWith, parameter, prefixLink } from "./place.js";
import { read } from "./quorum.js";
import { afterPrefix, size, visible, integer } from "./text.js";

const PAGE = 500;
// Measuring a page reads all keys in its folders. Up to this many keys it starts automatically.
const MAX_AUTO_MEASURE_KEYS = 200_000;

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
  const controller = new AbortController();
  const title = h("h1", null, prefix ? visible(prefix) : "Keys");
  const onFailure = (failure) => (failure.isDenied && !prefix
    ? show(root, title, h("p", null, "None of your roles lets you read a key. Root can grant one: raftkv user grant-role."))
    : fail(failure));
  show(root, breadcrumbs(prefix), title, settings.may_write && editor(prefix, true),
    listing(prefix, controller.signal, onFailure, {
      page: PAGE,
      label: (name) => visible(name.slice(prefix.lastIndexOf("/") + 1) || name),
      empty: "There are no keys here.",
    }));
  return () => controller.abort();
}

// The keys and folders directly below a prefix, by name or by size.
export function listing(prefix, signal, fail, { page, label, empty }) {
  const found = [];
  const measured = new Map();
  const unmeasured = []; // the starts of pages
  let next = null; // where the list by name continues; empty at its end
  let largest = null;
  let running = 0;
  let note = null;

  const [list, status] = [h("div"), h("span", { class: "quiet", role: "status" })];
  const children = async (options) => {
    const response = await read("inspect/children", { prefix: encode(prefix), limit: page, ...options }, signal);
    note = readableNote(response);
    return response;
  };
  // Runs a request of `button`, and shows `text` meanwhile.
  const run = async (button, text, work) => {
    button.disabled = true;
    running++;
    show(status, text);
    try {
      await work();
      draw();
    } catch (failure) {
      if (!signal.aborted) fail(failure);
    }
    button.disabled = false;
    if (!--running) show(status);
  };
  const measurePage = async (start) => {
    for (const child of (await children({ start: encode(start), measure: true })).children ?? []) measured.set(child.name, child);
  };
  const loadPage = async () => {
    const start = next ?? "";
    const response = await children({ start: encode(start) });
    const added = response.children ?? [];
    found.push(...added);
    next = decode(response.next);
    if (added.reduce((sum, child) => sum + Number(child.keys), 0) > MAX_AUTO_MEASURE_KEYS) unmeasured.push(start);
    else if (added.length) run(measure, "Measuring …", () => measurePage(start));
  };
  // After Back, it loads as many pages as were open.
  const load = (entries) => run(more, "Loading …", async () => {
    do await loadPage(); while (next && found.length < entries);
  });
  const isBySize = () => parameter("order") === "size";
  const begin = () => {
    if (isBySize()) run(order, "Measuring …", async () => { largest = await children({ largest_first: true }); });
    else if (next !== null) draw();
    else if (!more.disabled) load(kept().entries ?? 0);
  };
  const measureRest = () => run(measure, "Measuring …", async () => {
    while (unmeasured.length) await measurePage(unmeasured.shift());
  });
  const more = h("button", { type: "button", hidden: true, onclick: () => load(0) }, "Show more");
  const order = h("button", { type: "button", hidden: true, onclick: () => { location.hash = linkWith({ order: !isBySize() && "size" }); } });
  const measure = h("button", { type: "button", hidden: true, onclick: measureRest, title: "Reads all keys in these folders" }, "Measure sizes");

  const draw = () => {
    if (signal.aborted) return;
    if (isBySize() ? !largest : next === null) return; // this order is still loading
    keep({ entries: found.length });
    const shown = isBySize() ? largest.children ?? [] : found.map((child) => measured.get(child.name) ?? child);
    const count = shown.length === 1 ? "1 entry" : `${integer(shown.length)} entries`;
    let caption = next ? `The first ${count}` : count;
    if (isBySize()) {
      const all = Number(largest.count) > shown.length ? `The largest ${integer(shown.length)} of ${integer(largest.count)} entries` : count;
      caption = `${all}, ${size(largest.stored_bytes)} in total`;
    }
    const most = shown.reduce((max, child) => Math.max(max, Number(child.stored_bytes ?? 0)), 1);
    show(list, note, shown.length === 0
      ? h("p", { class: "quiet" }, empty)
      : table(caption,
        [{ title: "Name" }, { title: "Keys", number: true }, { title: "Size", number: true }, { title: "With old revisions", number: true }],
        shown.map((child) => row(child, label, most))));
    show(order, isBySize() ? "By name" : "Largest first");
    order.hidden = !shown.length && !isBySize();
    more.hidden = isBySize() || !next;
    measure.hidden = isBySize() || !unmeasured.length;
  };
  followParameters(begin, signal);
  begin();
  return h("section", null, h("p", { class: "tools" }, order, measure, status), list, more);
}

function row(child, label, most) {
  const name = decode(child.name);
  const stored = Number(child.stored_bytes ?? 0);
  return [
    [
      h("a", child.is_prefix ? { href: prefixLink(name), class: "folder" } : { href: keyLink(name) }, label(name)),
      !child.keys && h("span", { class: "quiet" }, " deleted, not yet compacted"),
    ],
    child.is_prefix ? integer(child.keys) : "",
    stored || !child.is_prefix ? size(child.bytes) : "–",
    stored ? bar(stored / most, size(stored)) : "–",
  ];
}

// The ranges of a user who may read only some of the keys.
function readableNote(response) {
  const item = (range) => {
    const [start, end] = [decode(range.start), decode(range.end)];
    if (end === `${start}\0`) return h("a", { href: keyLink(start) }, visible(start));
    if (end === afterPrefix(start)) return h("a", { href: prefixLink(start) }, `${visible(start)}*`);
    return end ? `from ${visible(start)} up to ${visible(end)}` : `from ${visible(start)} on`;
  };
  return response.readable && h("div", { class: "readable" },
    "You may read: ", h("ul", null, response.readable.map((range) => h("li", null, item(range)))));
}

// An element that comes to list what the user may read. It stays empty if that is everything, or nothing.
export function readableKeys() {
  const element = h("div");
  call("inspect/children", { limit: 1 }).then((response) => show(element, readableNote(response)), () => {});
  return element;
}
