// Cluster health, suggested actions, the members, and their recent past.

import { Unreachable } from "./api.js";
import { latest } from "./chart.js";
import { metric, follow, nameOf, state, total } from "./cluster.js";
import { bar, h, show, table, withCode } from "./dom.js";
import { linkSection } from "./links.js";
import { fetchSamples, points } from "./samples.js";
import { ago, counted, duration, inert, milliseconds, size, integer, timestamp } from "./text.js";
import { charts, events, MEASURES } from "./timeline.js";

const STATES = {
  leader: "Leader: orders all writes",
  follower: "Follower: replicates the data and votes",
  learner: "Learner: replicates the data, but does not vote yet",
  "no leader": "Cannot reach a leader",
  down: "Down, or partitioned from its peers",
  repairing: "Offline: repairing corrupt data from its peers",
  unreachable: "Unreachable from this member",
  "not started": "Added, but never started",
};

// Only logging in again helps. Any other error may be transient.
const wantsUser = (failure) => failure?.needsLogin || failure?.isDenied;

export function overview(root, fail) {
  const [verdict, figures, members, links, quotas] = [
    h("section", { role: "status" }),
    h("section", { class: "figures", "aria-label": "The cluster in numbers" }),
    h("div", { class: "grid" }),
    h("div"),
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
      show(verdict, h("h1", null, error?.message ?? response.text), !error && findings(response.findings ?? []));
    }
    if (!response) return;
    show(figures, facts(response.members ?? []));
    show(members, (response.members ?? []).map((member) => memberCard(member, Number(response.time))));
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
  show(root, verdict, figures, h("h2", null, "Members"), members, links, quotas, timeline.map((each) => each.element),
    h("details", null, h("summary", null, "What am I looking at?"),
      h("p", null, "raftkv is a replicated key-value store. Every member has all the data. The leader orders writes, and a write is committed once a majority of members has it on disk. The cluster therefore works while a majority is up and connected, and no acknowledged write is lost.")));
  // The error may predate the login, so wait for the next response.
  if (!wantsUser(state.error)) update();
  return follow(update);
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

function findings(found) {
  return found.length > 0 && h("ul", { class: "findings" }, found.map((each) =>
    h("li", { class: each.level }, h("strong", null, withCode(each.text)), " ", withCode(each.remedy),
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

function memberCard(member, now) {
  const quota = Number(member.quota_bytes ?? 0);
  const store = Number(member.store_bytes ?? 0);
  const row = (name, value, title) => [h("dt", { title }, name), h("dd", null, value)];
  const urls = (name, list) => list?.length > 0 && row(name, list.map((url) => h("div", null, url)));
  const sampled = (name, otherwise) =>
    row(MEASURES[name].title, milliseconds(latest(points(member, name), now) ?? otherwise), MEASURES[name].explanation);
  const past = (time, otherwise) => (time ? h("span", { title: timestamp(time) }, ago(now - Number(time))) : otherwise);
  return h("section", { class: `card member ${member.state.replaceAll(" ", "-")}${member.is_disk_stalled ? " stalled" : ""}` },
    h("h3", null, nameOf(member)),
    h("p", null, STATES[member.state] ?? member.state),
    member.is_disk_stalled && h("p", null, h("strong", null, "Disk stalled: cannot apply changes")),
    h("dl", { class: "addresses" }, urls("Client URL", member.client_urls), urls("Peer URL", member.peer_urls)),
    member.error
      ? member.state !== "repairing" && h("p", { class: "quiet" }, member.error)
      : h("dl", null,
        row("Store", quota ? bar(store / quota, `${size(store)} of ${size(quota)}`, store / quota > 0.8 ? "full" : "") : size(store),
          "At the quota, the cluster rejects puts"),
        row("Apply lag", Number(member.entries_behind ?? 0) ? `${integer(member.entries_behind)} entries` : "up to date",
          "Committed entries that this member has not applied yet"),
        sampled("sync_p99_s"),
        sampled("round_trip_s", member.round_trip_s),
        row("Last scrub", past(member.last_scrub_time, "none yet"), "The last check of all stored data against its checksums, since the member started"),
        row("Last repair", past(member.last_repair_time, "never"), "When it last replaced corrupt data with a copy from a peer"),
        Number(member.certificate_end_s ?? 0) > 0 && row("Certificate", expiry(member.certificate_end_s), "Renew it before it expires"),
        row("Version", member.version.split("+")[0], member.version)));
}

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

const expiry = (seconds) => {
  const left = Number(seconds) - Date.now() / 1000;
  return left > 0 ? `expires in ${duration(left)}` : "expired";
};
