// Cluster health, suggested actions, and the members.

import { chart } from "./chart.js";
import { metric, follow, state, total } from "./cluster.js";
import { bar, h, show, table, withCode } from "./dom.js";
import { counted, duration, hex, inert, milliseconds, rate, size, integer } from "./text.js";

const STATES = {
  leader: "Leader: orders all writes",
  follower: "Follower: replicates the data and votes",
  learner: "Learner: replicates the data, but does not vote yet",
  "no leader": "Cannot reach a leader",
  down: "Down",
  unreachable: "Running, but unreachable from this member",
  "not started": "Added, but never started",
};

// Only logging in again helps. Any other error may be transient.
const wantsUser = (failure) => failure?.needsLogin || failure?.isDenied;

export function overview(root, fail) {
  const [verdict, figures, members, quotas, drawn] = [
    h("section", { role: "status" }),
    h("section", { class: "figures", "aria-label": "The cluster in numbers" }),
    h("div", { class: "grid" }),
    h("div"),
    h("div", { class: "grid" }),
  ];
  let message = "";
  const draw = () => {
    if (wantsUser(state.error)) return fail(state.error);
    if (state.error) {
      // Keep the view, because the member may recover, but clear the stale metrics.
      if (message !== state.error.message) {
        message = state.error.message;
        verdict.className = "verdict attention";
        show(verdict, h("h1", null, message));
      }
      for (const each of [figures, members, quotas, drawn]) show(each);
      return;
    }
    const response = state.response;
    if (!response) return;
    // Redraw only on a change: the user may be about to copy a command, and a screen reader would read it again.
    const text = JSON.stringify([response.text, response.findings]);
    if (text !== message) {
      message = text;
      verdict.className = `verdict ${response.verdict}`;
      show(verdict, h("h1", null, response.text), findings(response.findings ?? []));
    }
    show(figures, facts(response.members ?? []));
    show(members, (response.members ?? []).map(memberCard));
    show(quotas, quotaTable(response.quotas ?? []));
    show(drawn, charts(response.members ?? []));
  };
  show(root, verdict, figures, h("h2", null, "Members"), members, quotas, h("h2", null, "The last five minutes"), drawn,
    h("details", null, h("summary", null, "What am I looking at?"),
      h("p", null, "raftkv is a replicated key-value store. Every member has all the data. The leader orders writes, and a write is committed once a majority of members has it on disk. The cluster therefore works while a majority is up, and no acknowledged write is lost.")));
  // The error may predate the login, so wait for the next response.
  if (!wantsUser(state.error)) draw();
  return follow(draw);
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

function memberCard(member) {
  const quota = Number(member.quota_bytes ?? 0);
  const store = Number(member.store_bytes ?? 0);
  const row = (name, value, title) => [h("dt", { title }, name), h("dd", null, value)];
  return h("section", { class: `card member ${member.state.replaceAll(" ", "-")}` },
    h("h3", null, member.name || hex(member.ID)),
    h("p", null, STATES[member.state] ?? member.state),
    member.error
      ? h("p", { class: "quiet" }, member.error)
      : h("dl", null,
        row("Store", quota ? bar(store / quota, `${size(store)} of ${size(quota)}`, store / quota > 0.8 ? "full" : "") : size(store),
          "At the quota, the cluster rejects puts"),
        row("Apply lag", Number(member.entries_behind ?? 0) ? `${integer(member.entries_behind)} entries` : "up to date",
          "Committed entries that this member has not applied yet"),
        row("WAL fsync", milliseconds(member.sync_p99_s), "99th percentile. Every write waits for an fsync"),
        row("Round trip", milliseconds(member.round_trip_s), "To the farthest peer"),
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

function charts(members) {
  const lines = (name) => members.map((member) => ({
    name: member.name || hex(member.ID),
    values: state.members.get(member.ID)?.rows[name] ?? [],
  }));
  const leader = members.find((member) => member.state === "leader") ?? members[0];
  const writes = lines("writes").filter((_, at) => members[at] === leader);
  return [
    chart("Writes per second", "Keys that clients changed.", writes.map((line) => ({ ...line, name: "writes" })), rate),
    chart("Reads per second", "By the member that served them.", lines("reads"), rate),
    chart("WAL fsync", "Mean latency. Below 10 ms is good.", lines("sync"), milliseconds),
    chart("Round trip", "From each member to its farthest peer.", lines("trip"), milliseconds),
  ];
}
