// One key: its value, its history, and what each change has changed.

import { call, decode, encode } from "./api.js";
import { diff } from "./diff.js";
import { h, show, table } from "./dom.js";
import { trail } from "./keys.js";
import { bytesOf, hex, moment, size, textOf, visible, whole } from "./text.js";

export function value(root, fail, key, settings) {
  let isOver = false;
  let showsSecrets = false;
  let revision = 0;
  let asked = 0;
  let changes = [];
  let authors = new Map();
  const [shown, history, edit] = [h("div"), h("div"), h("div")];

  const read = (at) => call("inspect/value", { key: encode(key), revision: String(at), show_secrets: showsSecrets });

  const showValue = async () => {
    const number = ++asked;
    try {
      const at = changes.findIndex((change) => Number(change.revision) === revision);
      const previous = at >= 0 && changes[at + 1];
      const [now, before] = await Promise.all([read(revision), previous && revision ? read(previous.revision) : null]);
      if (isOver || number !== asked) return; // another revision was chosen meanwhile
      const isDeleted = !now.kv;
      show(shown,
        h("h2", null, revision ? `Revision ${whole(revision)}` : "Value"),
        isDeleted ? h("p", null, revision ? "The key was deleted here." : "There is no such key now.") : facts(now),
        before && revision ? difference(before.text ?? "", now.text ?? "") : !isDeleted && h("pre", { class: "value", tabindex: "0" }, now.text ?? ""),
        now.is_cut && h("p", { class: "quiet" }, "Only the beginning is shown."),
        key.includes("/secrets/") && h("label", null, h("input", {
          type: "checkbox",
          checked: showsSecrets,
          onchange: (event) => { showsSecrets = event.target.checked; showValue(); },
        }), " Show the values of Secrets"));
    } catch (failure) {
      if (!isOver && number === asked) fail(failure);
    }
  };

  const who = (change) => authors.get(change.revision) ?? change.manager ?? "";
  const drawHistory = (hasMore) => show(history,
    h("h2", null, "History"),
    changes.length === 0
      ? h("p", { class: "quiet" }, "No revision of this key is left.")
      : table(`The newest change is first. Choose one to see what it changed.${changes.some(who) ? "" : " Members that write an audit log also know who did it."}`,
        [{ title: "Revision", number: true }, { title: "When" }, { title: "What" }, { title: "Size", number: true }, { title: "Who" }],
        changes.map((change) => [
          h("button", { type: "button", class: "link", onclick: () => { revision = Number(change.revision); showValue(); } }, whole(change.revision)),
          moment(change.time),
          change.is_delete ? "deleted" : Number(change.version) === 1 ? "created" : "changed",
          change.is_delete ? "" : size(change.value_bytes),
          who(change),
        ])),
    hasMore && h("p", { class: "quiet" }, "There are older changes: raftkv history shows all."));

  const load = async () => {
    try {
      const answer = await call("inspect/changes", { key: encode(key) });
      if (isOver) return;
      changes = answer.changes ?? [];
      drawHistory(answer.more);
      await showValue();
      if (changes.length) findAuthors(answer.more);
    } catch (failure) {
      if (!isOver) fail(failure);
    }
  };

  // Only root may ask, and only members with an audit log know. The history is complete without it.
  const findAuthors = async (hasMore) => {
    try {
      const answer = await call("inspect/authors", {
        key: encode(key),
        revisions: changes.map((change) => change.revision),
        deletions: changes.filter((change) => change.is_delete).map((change) => change.revision),
      });
      authors = new Map((answer.authors ?? []).map((each) => {
        const name = each.user || each.certificate;
        return [each.revision, `${name ? `${name} at ` : ""}${each.address} (${each.method})`];
      }));
      if (!isOver && authors.size) drawHistory(hasMore);
    } catch { /* see above */ }
  };

  if (settings.may_write) show(edit, editor(key, load));
  show(root, trail(key), h("h1", { class: "key" }, visible(key)), shown, edit, history);
  load();
  return () => { isOver = true; };
}

function facts(answer) {
  const { kv } = answer;
  return h("p", { class: "quiet" },
    `${size(answer.value_bytes)}, version ${whole(kv.version)}, changed at revision ${whole(kv.mod_revision)}, created at ${whole(kv.create_revision)}`,
    Number(kv.lease ?? 0) !== 0 && `, ends with lease ${hex(kv.lease)}`);
}

function difference(before, after) {
  const lines = diff(before, after);
  if (lines.every(([kind]) => kind === " " || kind === "…")) return h("p", null, "Nothing that can be shown here has changed.");
  const names = { "+": "added", "-": "removed", "…": "gap" };
  return h("pre", { class: "value diff", tabindex: "0", "aria-label": "Lines with + are new, and those with - are gone" },
    lines.map(([kind, line]) => h("span", { class: names[kind] }, `${kind} ${line}`)));
}

// Only where the operator allows it: --console=read-write.
function editor(key, changed) {
  // Disabled until the old value is there, which would replace what was typed before.
  const text = h("textarea", { rows: 8, spellcheck: "false", "aria-label": "New value", disabled: true });
  const name = h("input", { "aria-label": "Key", value: textOf(key) ?? "", size: 40 });
  const oldName = name.value; // without line ends, which this field cannot hold
  const said = h("p", { role: "status" });
  let known = null;
  let lineEnd = "\n";

  const open = async () => {
    const found = (await call("kv/range", { key: encode(key) })).kvs?.[0];
    const old = textOf(decode(found?.value));
    known = found ?? null;
    lineEnd = old?.includes("\r\n") ? "\r\n" : "\n";
    text.value = old ?? "";
    // The field makes "\n" of every line end.
    const isKept = old !== null && text.value.replaceAll("\n", lineEnd) === old;
    text.disabled = save.disabled = !isKept;
    said.textContent = isKept ? "" : "This value is no plain text, so it cannot be changed here.";
  };
  // Refused if somebody else has changed the key meanwhile.
  const change = async (target, revision, request) => {
    try {
      const answer = await call("kv/txn", {
        compare: [{ key: encode(target), target: "MOD", result: "EQUAL", mod_revision: revision }],
        success: [request],
      });
      said.textContent = answer.succeeded ? "Done." : "Not done: the key has changed meanwhile. Open it again.";
      if (answer.succeeded && target !== key) location.hash = `#/key/${encodeURIComponent(encode(target))}`;
      else if (answer.succeeded) { await open(); changed(); }
    } catch (failure) {
      said.textContent = failure.message;
    }
  };
  const knownRevision = () => known?.mod_revision ?? "0";
  const put = () => {
    const target = name.value === oldName ? key : bytesOf(name.value);
    const revision = target === key ? knownRevision() : "0";
    const value = encode(bytesOf(text.value.replaceAll("\n", lineEnd)));
    change(target, revision, { request_put: { key: encode(target), value, ignore_lease: revision !== "0" } });
  };
  const remove = () => {
    if (confirm(`Delete ${visible(key)}?`)) change(key, knownRevision(), { request_delete_range: { key: encode(key) } });
  };
  const save = h("button", { type: "button", onclick: put, disabled: true }, "Save");
  const begin = () => open().catch((failure) => { said.textContent = failure.message; });
  return h("details", { class: "card", ontoggle: (event) => event.target.open && begin() },
    h("summary", null, "Change it"),
    name, text,
    h("p", { class: "tools" }, save, h("button", { type: "button", class: "danger", onclick: remove }, "Delete")),
    said);
}
