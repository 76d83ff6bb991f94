// The user's place. The URL holds what a link should reproduce: #/VIEW/NAME?PARAMETERS. Each entry of the browser's
// history also keeps how far the user has scrolled and loaded.

import { encode } from "./api.js";

const main = document.getElementById("main");
let entry = "";

const linkTo = (view) => (bytes) => `#/${view}/${encodeURIComponent(encode(bytes))}`;
export const [prefixLink, keyLink, findLink] = ["keys", "key", "find"].map(linkTo);

export const path = () => location.hash.split("?")[0];
export const parameter = (name) => new URLSearchParams(location.hash.split("?")[1]).get(name);

// A link to this view with exactly these parameters. Empty ones are left out.
export function linkWith(parameters) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)).toString();
  return query ? `${path()}?${query}` : path();
}

// Calls `listener` whenever only the parameters have changed, until `signal` aborts. A new path is the router's job.
export const followParameters = (listener, signal) => window.addEventListener("hashchange", listener, { signal });

export const kept = () => JSON.parse(sessionStorage.getItem(entry)) ?? {};
export const keep = (values) => sessionStorage.setItem(entry, JSON.stringify({ ...kept(), ...values }));
export const keepPosition = () => keep({ top: window.scrollY, height: main.offsetHeight });

// The view loads later, so its height is reserved: otherwise there would be nothing to scroll.
export function scrollTo({ top = 0, height = 0 }) {
  main.style.minHeight = top ? `${height}px` : "";
  window.scrollTo(0, top);
}

// Switches to the current entry of the history. A new one starts at the top.
export function enter() {
  if (entry) keepPosition();
  if (!history.state) history.replaceState(`raftkv-place-${Math.random()}`, "");
  entry = history.state;
  scrollTo(kept());
}

history.scrollRestoration = "manual";
window.addEventListener("pagehide", keepPosition);
