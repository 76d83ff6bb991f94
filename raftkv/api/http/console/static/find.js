// Search results: the key with exactly this name, the keys that start with the text, and those that contain it.

import { decode, encode } from "./api.js";
import { h, show, table } from "./dom.js";
import { listing } from "./keys.js";
import { keep, kept, keyLink } from "./place.js";
import { read } from "./quorum.js";
import { afterPrefix, counted, size, textOf, visible, integer } from "./text.js";

const PREFIX_PAGE = 50;
const MATCHES_PAGE = 100;
const NO_PREFIX = "No key starts with this text.";

export function find(root, fail, text) {
  const controller = new AbortController();
  const { signal } = controller;
  const [exact, starting] = [h("div"), h("div")];
  // A user may be denied the prefix, and still read keys that contain the text.
  const failPrefix = (failure) => (failure.isDenied ? show(starting, h("p", { class: "quiet" }, "You may not read keys that start with this text.")) : fail(failure));
  show(starting, listing(text, signal, failPrefix, { page: PREFIX_PAGE, label: (name) => marked(name, text), empty: NO_PREFIX }));
  show(root,
    h("h1", null, "Keys that match ", h("span", { class: "key" }, visible(text))),
    exact,
    h("h2", null, "Starting with it"), starting,
    h("h2", null, "Containing it"), containing(text, signal, fail));
  read("inspect/changes", { key: encode(text), limit: 1 }, signal).then(({ changes }) => {
    if (!changes) return;
    const link = h("a", { href: keyLink(text), class: "button" }, changes[0].is_delete ? "Open the history of this deleted key" : "Open this key");
    show(exact, h("p", null, link));
    if (document.activeElement === root) link.focus({ preventScroll: true }); // so that a second Enter opens it
  }, () => {}); // the two lists report errors
  return () => controller.abort();
}

// The member searches a limited number of keys per call, so the search shows progress and ends with the view.
function containing(text, signal, fail) {
  const after = afterPrefix(text);
  const ranges = [{ start: "", end: text }, ...(after === "\0" ? [] : [{ start: after, end: "" }])];
  const found = [];
  let searched = 0;
  const [list, status] = [h("div"), h("p", { class: "quiet", role: "status" }, "Searching …")];

  const search = async (wanted) => {
    more.hidden = true;
    try {
      while (ranges.length && found.length < wanted) {
        const [range] = ranges;
        const request = { text: encode(text), start: encode(range.start), end: encode(range.end), limit: wanted - found.length };
        const response = await read("inspect/find", request, signal);
        searched += Number(response.searched ?? 0);
        range.start = decode(response.next);
        if (!range.start) ranges.shift();
        show(status, `Searching … ${counted(searched, "key")} so far.`);
        if (response.keys) {
          found.push(...response.keys);
          show(list, table(null, [{ title: "Name" }, { title: "Size", number: true }], found.map((each) =>
            [h("a", { href: keyLink(decode(each.name)) }, marked(decode(each.name), text)), size(each.bytes)])));
        }
      }
      const all = found.length ? `Found in ${counted(found.length, "key")}.` : "No other key contains this text.";
      show(status, ranges.length ? `The first ${integer(found.length)} keys.` : all);
      more.hidden = !ranges.length;
      keep({ matches: wanted });
    } catch (failure) {
      if (!signal.aborted) fail(failure);
    }
  };
  const more = h("button", { type: "button", hidden: true, onclick: () => search(found.length + MATCHES_PAGE) }, "Find more");
  search(kept().matches ?? MATCHES_PAGE);
  return h("section", null, status, list, more);
}

// The name with the first match highlighted.
function marked(name, text) {
  const shown = visible(name);
  const match = textOf(text) && new RegExp(textOf(text).replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "iu").exec(shown);
  return match ? [shown.slice(0, match.index), h("mark", null, match[0]), shown.slice(match.index + match[0].length)] : shown;
}
