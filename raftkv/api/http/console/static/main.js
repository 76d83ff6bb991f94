// Routes the URL to a view, and prompts for a login when one is needed.

import { decode, logout, userName, ApiError, Unreachable, settings as readSettings } from "./api.js";
import { follow, refresh, state } from "./cluster.js";
import { h, show } from "./dom.js";
import { forgetSavedEditors } from "./editor.js";
import { find } from "./find.js";
import { keys, readableKeys } from "./keys.js";
import { leases } from "./leases.js";
import { drawUser, loginForm } from "./login.js";
import { drawOutage } from "./outage.js";
import { overview } from "./overview.js";
import { enter, findLink, keepPosition, kept, path, prefixLink, scrollTo } from "./place.js";
import { data, hasQuorum, setData } from "./quorum.js";
import { bytesOf, textOf } from "./text.js";
import { traffic } from "./traffic.js";
import { value } from "./value.js";
import { watchers } from "./watchers.js";

const VIEWS = [
  { title: "Overview", link: "#/", pattern: /^#?\/?$/, draw: overview, needsRoot: true },
  { title: "Keys", link: "#/keys/", pattern: /^#\/(keys?|find)\/(.*)$/, draw: keyView },
  { title: "Traffic", link: "#/traffic", pattern: /^#\/traffic$/, draw: traffic, needsRoot: true },
  { title: "Watchers", link: "#/watchers", pattern: /^#\/watchers$/, draw: watchers, needsRoot: true },
  { title: "Leases", link: "#/leases", pattern: /^#\/leases$/, draw: leases },
];
const [OVERVIEW, KEYS] = VIEWS;
const VERDICTS = { healthy: "healthy", attention: "needs attention", down: "not accepting writes" };

const main = document.getElementById("main");
const nav = document.getElementById("nav");
const health = document.getElementById("health");
const search = document.getElementById("find-text");
let settings = {};
let leave = () => {};
let routed = null; // the path of the running view
let isInterrupted = false; // the view has stopped because the member did not respond

const currentView = () => VIEWS.find(({ pattern }) => pattern.test(path())) ?? OVERVIEW;
const offeredViews = () => VIEWS.filter(({ needsRoot }) => !(needsRoot && state.error?.isDenied));

// The kind of view and the bytes that the URL names. They are null if it is damaged.
function named() {
  const [, kind, name] = KEYS.pattern.exec(path()) ?? [];
  try {
    return [kind, decode(decodeURIComponent(name ?? ""))];
  } catch {
    return [kind, null];
  }
}

function keyView(root, onFailure) {
  const [kind, name] = named();
  if (name !== null) return (kind === "key" ? value : kind === "find" && name ? find : keys)(root, onFailure, name, settings);
  onFailure(new ApiError(3, "This URL does not name a valid key."));
  return () => {};
}

function stop() {
  leave();
  [leave, routed] = [() => {}, null];
}

function route() {
  stop();
  [routed, isInterrupted] = [path(), false];
  setData("none");
  drawHeader();
  document.title = `${currentView().title} · raftkv`;
  show(main);
  leave = currentView().draw(main, fail);
}

// Draws the view again, at the same position.
function reload() {
  keepPosition();
  scrollTo(kept());
  route();
}

function onNavigated() {
  enter();
  const [kind, name] = named();
  search.value = (kind === "find" && textOf(name ?? "")) || "";
  if (path() === routed) return;
  forgetSavedEditors();
  route();
  main.focus({ preventScroll: true });
}

// Replaces the view when a call fails, unless the member is unreachable: then its last view is better than none.
function fail(failure) {
  stop();
  if (failure instanceof Unreachable) {
    isInterrupted = true;
    drawOutage(true);
    return;
  }
  scrollTo({});
  if (failure.needsLogin) {
    const why = userName() ? "Your session has expired." : "This cluster requires you to log in.";
    logout();
    drawUser();
    askForLogin(why);
  } else if (failure.isDenied && currentView() === OVERVIEW) {
    location.replace(KEYS.link);
  } else {
    const advice = currentView().needsRoot ? "Only root may open this view." : "Log in as root, or open a prefix that you can read.";
    show(main, h("section", { class: "verdict attention", role: "alert" },
      h("h1", null, failure.isDenied ? `Permission denied. ${advice}` : failure.message),
      failure.isDenied && readableKeys(),
      h("p", { class: "tools" },
        h("button", { type: "button", onclick: () => { refresh(); route(); } }, "Try again"),
        failure.isDenied && h("button", { type: "button", onclick: () => askForLogin("Log in as another user.") }, "Log in"))));
  }
}

function askForLogin(why) {
  setData("none");
  show(main, loginForm(why, () => { drawUser(); refresh(); route(); }));
  main.querySelector("input").focus();
}

// After each poll: marks the view while the member is in trouble, and loads it again afterwards.
async function followMember() {
  const isOut = state.error instanceof Unreachable;
  if (isInterrupted && !isOut) return reload();
  if (routed !== null && state.error?.needsLogin) return fail(state.error); // before a save would fail
  if (data.state === "confirmed" && !state.hasLeader) setData("outdated");
  drawOutage(isOut);
  const isTyping = () => main.contains(document.activeElement) && document.activeElement.matches("textarea, input.key");
  const isDue = () => data.state === "outdated" && !isOut && !isTyping();
  if (isDue() && await hasQuorum() && isDue()) reload();
}

function drawHeader() {
  const verdict = state.error ? null : state.response?.verdict;
  health.hidden = !verdict;
  health.className = verdict ?? "";
  health.textContent = state.response?.may_have_quorum_elsewhere ? "no quorum here" : VERDICTS[verdict] ?? "";
  document.querySelector(".brand").href = offeredViews()[0].link;
  VIEWS.forEach((view, at) => {
    nav.children[at].hidden = !offeredViews().includes(view);
    nav.children[at].ariaCurrent = view === currentView() ? "page" : null;
  });
}

document.getElementById("find").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = search.value ? findLink(bytesOf(search.value)) : prefixLink("");
});
document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || /^(INPUT|TEXTAREA|SELECT)$/.test(event.target.tagName)) return;
  const view = offeredViews()[Number(event.key) - 1];
  if (view) location.hash = view.link;
  if (event.key === "/") {
    event.preventDefault();
    search.select();
    search.focus();
  }
});
// The skip link's fragment is not a view, so it must not reach the router.
document.querySelector(".skip").addEventListener("click", (event) => { event.preventDefault(); main.focus(); });

settings = await readSettings();
if (settings.has_gateway) {
  show(nav, VIEWS.map(({ title, link }) => h("a", { href: link }, title)));
  data.onChange = () => drawOutage(isInterrupted || state.error instanceof Unreachable);
  window.addEventListener("hashchange", onNavigated);
  follow(drawHeader);
  follow(followMember);
  refresh();
  drawUser();
  onNavigated();
  show(document.getElementById("footer"),
    "Shortcuts: digits switch views, / focuses the search. ", settings.may_write ? "Editing is enabled." : "This console is read-only.");
} else {
  show(main, h("p", null, "The console needs the JSON gateway, and this member has --enable-grpc-gateway=false."));
}
