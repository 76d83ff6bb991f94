// How the cluster is, what to do about it, and its members.

import { chart } from "./chart.js";
import { figure, follow, state, total } from "./cluster.js";
import { bar, h, show } from "./dom.js";
import { counted, duration, hex, milliseconds, rate, size, whole } from "./text.js";

const STATES = {
  leader: "Leader: puts all writes in order",
  follower: "Follower: has all data, and votes",
  learner: "Learner: gets all data, but does not vote yet",
  "no leader": "Cut off from the leader",
  down: "Down",
  unreachable: "Runs, but cannot be asked from here",
  "not started": "Was added, but has never started",
};

// Only another login helps. Every other error may pass.
const wantsUser = (failure) => failure?.needsLogin || failure?.isDenied;

export function overview(root, fail) {
  const [verdict, figures, members, drawn] = [
    h("section", { role: "status" }),
    h("section", { class: "figures", "aria-label": "The cluster in numbers" }),
    h("div", { class: "grid" }),
    h("div", { class: "grid" }),
  ];
  let said = "";
  const draw = () => {
    if (wantsUser(state.error)) return fail(state.error);
    if (state.error) {
      // This view stays, for the member may answer again. Its old figures go.
      if (said !== state.error.message) {
        said = state.error.message;
        verdict.className = "verdict attention";
        show(verdict, h("h1", null, said));
      }
      for (const each of [figures, members, drawn]) show(each);
      return;
    }
    const answer = state.answer;
    if (!answer) return;
    // Only if it is new: a person may be about to copy a command, and a screen reader would read it again.
    const text = JSON.stringify([answer.text, answer.findings]);
    if (text !== said) {
      said = text;
      verdict.className = `verdict ${answer.verdict}`;
      show(verdict, h("h1", null, answer.text), findings(answer.findings ?? []));
    }
    show(figures, facts(answer.members ?? []));
    show(members, (answer.members ?? []).map(memberCard));
    show(drawn, charts(answer.members ?? []));
  };
  show(root, verdict, figures, h("h2", null, "Members"), members, h("h2", null, "The last five minutes"), drawn,
    h("details", null, h("summary", null, "What am I looking at?"),
      h("p", null, "raftkv keeps keys with their values. Every member has all of them. The leader puts writes in order, and a write counts as soon as most members have it on disk. So the cluster works while most members are up, and nothing that it has confirmed is lost.")));
  // A refusal may be from before the login. The next answer decides.
  if (!wantsUser(state.error)) draw();
  return follow(draw);
}

function facts(members) {
  const sum = members.reduce((total, each) => total + figure(each, "etcd_debugging_mvcc_watcher_total"), 0);
  return [
    fact(total("etcd_debugging_mvcc_keys_total"), "key", "#/keys/"),
    fact(Math.max(0, ...members.map((each) => Number(each.revision ?? 0))), "revision", null),
    fact(sum, "watcher", "#/watchers"),
  ];
}

function fact(number, name, link) {
  const [figure, ...rest] = counted(number, name).split(" ");
  return h(link ? "a" : "div", { class: "fact", href: link }, h("b", null, figure), ` ${rest.join(" ")}`);
}

function findings(found) {
  return found.length > 0 && h("ul", { class: "findings" }, found.map((each) =>
    h("li", { class: each.level }, h("strong", null, each.text), " ", each.remedy,
      each.command && h("div", { class: "command" },
        each.is_there ? `On the machine of ${each.member}: ` : "Type: ", h("code", null, each.command), copyButton(each.command)))));
}

const copyButton = (text) => navigator.clipboard && h("button", {
  type: "button",
  onclick: async (event) => {
    await navigator.clipboard.writeText(text);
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
          "When the quota is full, the cluster takes no more puts"),
        row("Behind", Number(member.entries_behind ?? 0) ? `${whole(member.entries_behind)} entries` : "up to date",
          "Confirmed writes that this member has still to do"),
        row("Disk", milliseconds(member.sync_p99_s), "99 of 100 syncs are faster. Every write waits for one"),
        row("Round trip", milliseconds(member.round_trip_s), "To the farthest other member and back"),
        Number(member.certificate_end_s ?? 0) > 0 && row("Certificate", ends(member.certificate_end_s), "Replace it in time"),
        row("Version", member.version.split("+")[0], member.version)));
}

const ends = (seconds) => {
  const left = Number(seconds) - Date.now() / 1000;
  return left > 0 ? `ends in ${duration(left)}` : "has ended";
};

function charts(members) {
  const lines = (name) => members.map((member) => ({
    name: member.name || hex(member.ID),
    values: state.members.get(member.ID)?.rows[name] ?? [],
  }));
  const leader = members.find((member) => member.state === "leader") ?? members[0];
  const writes = lines("writes").filter((_, at) => members[at] === leader);
  return [
    chart("Writes a second", "Keys that clients changed.", writes.map((line) => ({ ...line, name: "writes" })), rate),
    chart("Reads a second", "By the member that answered.", lines("reads"), rate),
    chart("Disk", "How long a sync takes. Below 10 ms is good.", lines("sync"), milliseconds),
    chart("Round trip", "From each member to the farthest one.", lines("trip"), milliseconds),
  ];
}
