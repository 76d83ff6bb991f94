// Who watches which keys, and how far behind they are.

import { call, decode } from "./api.js";
import { state } from "./cluster.js";
import { h, show, table } from "./dom.js";
import { afterPrefix, counted, size, visible, whole } from "./text.js";

const EVERY_MS = 3000;
const SHOWN = 200;

function what(watcher) {
  const key = decode(watcher.key);
  const end = decode(watcher.range_end);
  if (!end) return visible(key);
  if (end === "\0") return key === "" || key === "\0" ? "everything" : `${visible(key)} and all after it`;
  return end === afterPrefix(key) ? `${visible(key)}*` : `${visible(key)} to ${visible(end)}`;
}

export function watchers(root, fail) {
  let timer = 0;
  let isOver = false;
  const result = h("div");
  show(root,
    h("h1", null, "Watchers"),
    h("p", { class: "quiet" }, "Clients that are told of each change. One that stays behind reads too slowly, or lost its connection."),
    result);
  const ask = async () => {
    const members = (state.answer?.members ?? [{ ID: "0", name: "" }]).filter((member) => !member.error);
    const answers = await Promise.allSettled(members.map((member) => call("inspect/watchers", { limit: SHOWN, member_id: member.ID })));
    if (isOver) return;
    const found = answers.flatMap((each, at) =>
      (each.status === "fulfilled" ? each.value.watchers ?? [] : []).map((watcher) => ({ ...watcher, member: members[at].name })));
    const count = answers.reduce((sum, each) => sum + Number(each.value?.count ?? 0), 0);
    if (answers.every((each) => each.status === "rejected")) return fail(answers[0].reason);
    found.sort((a, b) => Number(b.revisions_behind ?? 0) - Number(a.revisions_behind ?? 0) || Number(b.queued_bytes ?? 0) - Number(a.queued_bytes ?? 0));
    show(result, found.length === 0
      ? h("p", null, "There are no watchers.")
      : table(`${counted(count, "watcher")}${count > found.length ? `, of which ${whole(found.length)} are shown` : ""}`,
        [{ title: "Watches" }, { title: "Client" }, { title: "Behind", number: true }, { title: "Waiting", number: true }, { title: "Member" }],
        found.map((each) => [
          what(each),
          [each.user || each.certificate, each.address || "Unix socket"].filter(Boolean).join(" at "),
          whole(each.revisions_behind),
          size(each.queued_bytes),
          each.member,
        ])));
    timer = setTimeout(ask, EVERY_MS);
  };
  ask();
  return () => { isOver = true; clearTimeout(timer); };
}
