// Builds elements. Strings always become text nodes with their control characters escaped: the console never parses one
// as markup.

import { inert } from "./text.js";

const SVG = "http://www.w3.org/2000/svg";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else element.setAttribute(name, value === true ? "" : inert(String(value)));
  }
  // One by one, because a function call is limited to about 100,000 arguments.
  for (const child of children.flat(Infinity)) {
    if (child !== null && child !== undefined && child !== false) element.append(typeof child === "string" ? inert(child) : child);
  }
  return element;
}

// Replaces the element's children. A focused link keeps the focus, and a wide table its scroll position, because some
// views are redrawn every two seconds.
export function show(element, ...children) {
  const link = element.contains(document.activeElement) && document.activeElement.getAttribute("href");
  const offsets = [...element.querySelectorAll(".scroll")].map((each) => each.scrollLeft);
  element.replaceChildren();
  fill(element, null, children);
  element.querySelectorAll(".scroll").forEach((each, at) => { if (offsets[at]) each.scrollLeft = offsets[at]; });
  if (link) [...element.querySelectorAll("a")].find((each) => each.getAttribute("href") === link)?.focus({ preventScroll: true });
}

export const h = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);
export const svg = (tag, attributes, ...children) => fill(document.createElementNS(SVG, tag), attributes, children);

// Splits text into children, with each `span in backticks` as a code element. An unpaired backtick stays as it is.
export const withCode = (text) => (text ?? "").split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", null, part) : part));

// A proportion, drawn as a bar behind a number. `share`: 0 to 1.
export function bar(share, label, kind = "") {
  const inner = h("span", { class: "bar-part" });
  inner.style.width = `${Math.max(0, Math.min(1, share || 0)) * 100}%`;
  return h("span", { class: `bar ${kind}` }, inner, h("span", { class: "bar-text" }, label));
}

// columns: [{title, number}], rows: arrays of cells.
export function table(caption, columns, rows) {
  const kind = (at) => (columns[at].number ? "number" : undefined);
  return h("div", { class: "scroll" },
    h("table", null,
      caption && h("caption", null, caption),
      h("thead", null, h("tr", null, columns.map((each, at) => h("th", { scope: "col", class: kind(at) }, each.title)))),
      h("tbody", null, rows.map((row) => h("tr", null, row.map((cell, at) => h("td", { class: kind(at) }, cell)))))));
}
