// Routes the URL to a view, and prompts for a login when one is needed.

import { decode, isLoggedIn, login, logout, ApiError, Unreachable, settings as readSettings } from "./api.js";
import { follow, refresh, state } from "./cluster.js";
import { h, show } from "./dom.js";
import { find, findLink } from "./find.js";
import { keys, prefixLink, readableKeys } from "./keys.js";
import { leases } from "./leases.js";
import { drawOutage } from "./outage.js";
import { overview } from "./overview.js";
import { bytesOf } from "./text.js";
import { traffic } from "./traffic.js";
import { value } from "./value.js";
import { watchers } from "./watchers.js";

const VIEWS = [
  ["Overview", "#/", /^#?\/?$/, overview],
  ["Keys", "#/keys/", /^#\/(?:keys?|find)\/(.*)$/, null],
  ["Traffic", "#/traffic", /^#\/traffic$/, traffic],
  ["Watchers", "#/watchers", /^#\/watchers$/, watchers],
  ["Leases", "#/leases", /^#\/leases$/, leases],
];
const VERDICTS = { healthy: "healthy", attention: "needs attention", down: "not accepting writes" };

const main = document.getElementById("main");
const nav = document.getElementById("nav");
const health = document.getElementById("health");
const footer = document.getElementById("footer");
let settings = {};
let leave = () => {};
let isInterrupted = false; // the view has stopped because the member did not respond

function route() {
  isInterrupted = false;
  drawOutage(state.error instanceof Unreachable);
  leave();
  leave = () => {};
  const hash = location.hash;
  const at = Math.max(0, VIEWS.findIndex(([, , pattern]) => pattern.test(hash)));
  const [title, , pattern, view] = VIEWS[at];
  show(nav, VIEWS.map(([name, link], index) => h("a", { href: link, "aria-current": index === at && "page" }, name)));
  document.title = `${title} · raftkv`;
  show(main);
  if (view) {
    leave = view(main, fail, settings);
    return;
  }
  let name;
  try {
    name = decode(decodeURIComponent(pattern.exec(hash)[1]));
  } catch {
    fail(new ApiError(3, "This URL does not name a valid key."));
    return;
  }
  leave = (hash.startsWith("#/key/") ? value : hash.startsWith("#/find/") && name ? find : keys)(main, fail, name, settings);
}

// Replaces the view when a call fails, unless the member is unreachable: then its last view is better than none.
function fail(failure) {
  leave();
  leave = () => {};
  if (failure instanceof Unreachable) {
    isInterrupted = true;
    drawOutage(true);
  } else if (failure.needsLogin) {
    show(main, loginForm(isLoggedIn() ? "Your session has expired." : "This cluster requires you to log in."));
    main.querySelector("input").focus();
  } else {
    const text = failure.isDenied ? "Permission denied. Log in as root, or open a prefix that you can read." : failure.message;
    show(main, h("section", { class: "verdict attention", role: "alert" }, h("h1", null, text),
      failure.isDenied && readableKeys(),
      h("p", { class: "tools" },
        h("button", { type: "button", onclick: () => { refresh(); route(); } }, "Try again"),
        failure.isDenied && h("button", { type: "button", onclick: () => show(main, loginForm("Log in as another user.")) }, "Log in"))));
  }
}

function loginForm(why) {
  const [name, password] = [
    h("input", { autocomplete: "username", required: true, autocapitalize: "off" }),
    h("input", { type: "password", autocomplete: "current-password", required: true }),
  ];
  const message = h("p", { role: "alert" });
  const submit = async (event) => {
    event.preventDefault();
    try {
      await login(name.value, password.value);
      refresh();
      route();
      drawFooter();
    } catch (failure) {
      show(message, failure.message);
      if (failure instanceof Unreachable) drawOutage(true); // not fail(), which would later discard what the user has typed
    }
  };
  return h("form", { class: "card login", onsubmit: submit },
    h("h1", null, why), h("label", null, "User", name), h("label", null, "Password", password), h("button", null, "Log in"), message);
}

function drawFooter() {
  show(footer,
    "Shortcuts: 1 to 5 switch views, / focuses the search. ",
    settings.may_write ? "Editing is enabled. " : "This console is read-only. ",
    isLoggedIn() ? h("button", { type: "button", class: "link", onclick: () => { logout(); location.reload(); } }, "Log out") : "");
}

function followOutage() {
  const isOut = state.error instanceof Unreachable;
  if (isInterrupted && !isOut) route();
  else drawOutage(isOut);
}

function drawHealth() {
  const verdict = state.error ? null : state.response?.verdict;
  health.hidden = !verdict;
  health.className = verdict ?? "";
  health.textContent = state.response?.may_have_quorum_elsewhere ? "no quorum here" : VERDICTS[verdict] ?? "";
}

document.getElementById("find").addEventListener("submit", (event) => {
  event.preventDefault();
  const name = bytesOf(document.getElementById("find-text").value);
  location.hash = name ? findLink(name) : prefixLink("");
});
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || /^(INPUT|TEXTAREA|SELECT)$/.test(event.target.tagName)) return;
  const view = VIEWS[Number(event.key) - 1];
  if (view) location.hash = view[1];
  if (event.key === "/") {
    event.preventDefault();
    document.getElementById("find-text").focus();
  }
});
// The skip link's fragment is not a view, so it must not reach the router.
document.querySelector(".skip").addEventListener("click", (event) => { event.preventDefault(); main.focus(); });
window.addEventListener("hashchange", () => { route(); main.focus(); });

settings = await readSettings();
if (settings.has_gateway) {
  follow(drawHealth);
  follow(followOutage);
  refresh();
  route();
  drawFooter();
} else {
  show(main, h("p", null, "The console needs the JSON gateway, and this member has --enable-grpc-gateway=false."));
}
