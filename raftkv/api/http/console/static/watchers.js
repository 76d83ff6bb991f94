// Who watches which keys, and how far behind they are.

import { call, decode } from "./api.js";
import { nameOf, state } from "./cluster.js";
import { h, show, table } from "./dom.js";
import { afterPrefix, counted, size, visible, integer } from "./text.js";

const INTERVAL_MS = 3000;
const SHOWN = 200;

function what(watcher) {
  const key = decode(watcher.key);
  const end = decode(watcher.range_end);
  if (!end) return visible(key);
  if (end === "\0") return key === "" || key === "\0" ? "everything" : `${visible(key)} and all keys after it`;
  return end === afterPrefix(key) ? `${visible(key)}*` : `${visible(key)} to ${visible(end)}`;
}

export function watchers(root, fail) {
  let timer = 0;
  let isClosed = false;
  const result = h("div");
  show(root,
    h("h1", null, "Watchers"),
    h("p", { class: "quiet" }, "A watcher that stays behind is reading too slowly, or has lost its connection."),
    result);
  const poll = async () => {
    const all = state.response?.members ?? [{ ID: "0", name: "" }];
    const members = all.filter((member) => !member.error);
    const responses = await Promise.allSettled(members.map((member) => call("inspect/watchers", { limit: SHOWN, member_id: member.ID })));
    if (isClosed) return;
    const found = responses.flatMap((each, at) =>
      (each.status === "fulfilled" ? each.value.watchers ?? [] : []).map((watcher) => ({ ...watcher, member: members[at].name })));
    const count = responses.reduce((sum, each) => sum + Number(each.value?.count ?? 0), 0);
    if (responses.every((each) => each.status === "rejected")) return fail(responses[0].reason);
    found.sort((a, b) => Number(b.revisions_behind ?? 0) - Number(a.revisions_behind ?? 0) || Number(b.queued_bytes ?? 0) - Number(a.queued_bytes ?? 0));
    const missing = all.filter((member) => responses[members.indexOf(member)]?.status !== "fulfilled");
    const note = missing.length > 0 && h("p", null, `The watchers of ${missing.map(nameOf).join(", ")} are missing.`);
    show(result, note, found.length === 0
      ? h("p", null, note ? "The other members have none." : "There are no watchers.")
      : table(`${counted(count, "watcher")}${count > found.length ? `, of which ${integer(found.length)} are shown` : ""}`,
        [{ title: "Watches" }, { title: "Client" }, { title: "Behind", number: true }, { title: "Queued", number: true }, { title: "Member" }],
        found.map((each) => [
          what(each),
          [each.user || each.certificate, each.address || "Unix socket"].filter(Boolean).join(" at "),
          integer(each.revisions_behind),
          size(each.queued_bytes),
          each.member,
        ])));
    timer = setTimeout(poll, INTERVAL_MS);
  };
  poll();
  return () => { isClosed = true; clearTimeout(timer); };
}
