// Cluster health, suggested actions, the members, and their recent past.

import { Unreachable } from "./api.js";
import { metric, follow, state, total } from "./cluster.js";
import { bar, h, show, table, withCode } from "./dom.js";
import { linkSection } from "./links.js";
import { detailSection, memberSection } from "./members.js";
import { fetchSamples } from "./samples.js";
import { counted, inert, size, integer, withoutPaths } from "./text.js";
import { charts, events } from "./timeline.js";

// Only logging in again helps. Any other error may be transient.
const wantsUser = (failure) => failure?.needsLogin || failure?.isDenied;

export function overview(root, fail) {
  const [verdict, members, advice, figures, quotas, details, links] = [
    h("section", { role: "status" }),
    h("section", { class: "card members", "aria-label": "Members", hidden: true }),
    h("section", { "aria-label": "What to do", "aria-live": "polite" }),
    h("section", { class: "figures", "aria-label": "The cluster in numbers" }),
    h("div"),
    h("div", { class: "details" }),
    h("div"),
  ];
  const timeline = [charts(), events()];
  let message = "";
  const draw = () => {
    const response = state.response;
    const error = state.error instanceof Unreachable ? null : state.error; // outage.js reports that one
    // Redraw only on a change: the user may be about to copy a command, and a screen reader would read it again.
    const text = JSON.stringify([error?.message, response?.text, response?.findings]);
    if (text !== message && (error || response)) {
      message = text;
      verdict.className = `verdict ${error ? "attention" : response.verdict}`;
      show(verdict, headline(error?.message ?? response.text));
      show(advice, !error && findings(response.findings ?? []));
    }
    if (!response) return;
    show(figures, facts(response.members ?? []));
    members.hidden = false;
    show(members, memberSection(response));
    show(details, detailSection(response));
    show(links, linkSection(response));
    show(quotas, quotaTable(response.quotas ?? []));
    for (const each of timeline) each.draw(response);
  };
  const update = async () => {
    if (wantsUser(state.error)) return fail(state.error);
    draw();
    if (state.error) return;
    const { members: all = [], time } = state.response ?? {};
    const news = await Promise.all(all.map((member) => fetchSamples(member, Number(time))));
    if (news.includes(true) && !wantsUser(state.error)) draw();
  };
  // The findings come after the members, which they would otherwise push off the screen just when something is wrong.
  show(root, verdict, members, advice, figures, quotas, timeline.map((each) => each.element), details, links,
    h("details", null, h("summary", null, "What am I looking at?"),
      h("p", null, "raftkv is a replicated key-value store. Every member has all the data. The leader orders writes, and a write is committed once a majority of members has it on disk. The cluster therefore works while a majority is up and connected, and no acknowledged write is lost.")));
  // The error may predate the login, so wait for the next response.
  if (!wantsUser(state.error)) update();
  return follow(update);
}

// The first sentence is the verdict, and the others explain it.
function headline(text) {
  const end = text.indexOf(". ") + 1 || text.length;
  return h("h1", null, text.slice(0, end + 1), h("span", { class: "rest" }, text.slice(end + 1)));
}

function facts(members) {
  const sum = members.reduce((total, each) => total + metric(each, "etcd_debugging_mvcc_watcher_total"), 0);
  return [
    fact(total("etcd_debugging_mvcc_keys_total"), "key", "#/keys/"),
    fact(Math.max(0, ...members.map((each) => Number(each.revision ?? 0))), "revision", null),
    fact(sum, "watcher", "#/watchers"),
  ];
}

function fact(number, name, link) {
  const [metric, ...rest] = counted(number, name).split(" ");
  return h(link ? "a" : "div", { class: "fact", href: link }, h("b", null, metric), ` ${rest.join(" ")}`);
}

function findings(all) {
  return all.length > 0 && h("ul", { class: "card findings" }, all.map((each) =>
    h("li", { class: each.level }, h("strong", null, withCode(each.text)), " ", withCode(withoutPaths(each.remedy)),
      each.command && h("div", { class: "command" },
        each.is_there ? `Run on the host of ${each.member}: ` : "Run: ", h("code", null, each.command), copyButton(each.command)))));
}

const copyButton = (text) => navigator.clipboard && h("button", {
  type: "button",
  onclick: async (event) => {
    await navigator.clipboard.writeText(inert(text));
    event.target.textContent = "Copied";
  },
}, "Copy");

function quotaTable(quotas) {
  const usage = (used, limit, format) => {
    const share = Number(used ?? 0) / Number(limit ?? 0);
    return Number(limit ?? 0) ? bar(share, `${format(used)} of ${format(limit)}`, share >= 0.8 ? "full" : "") : format(used);
  };
  return quotas.length > 0 && [
    h("h2", null, "Quotas"),
    table("Live keys and their values, before compression",
      [{ title: "Prefix" }, { title: "Size", number: true }, { title: "Keys", number: true }],
      quotas.map((each) => [each.prefix, usage(each.used_bytes, each.max_bytes, size), usage(each.used_keys, each.max_keys, integer)])),
  ];
}
