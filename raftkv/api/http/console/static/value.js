// One key: its value, its history, and the diff of each revision.

import { call, decode, encode } from "./api.js";
import { diff } from "./diff.js";
import { h, show, table } from "./dom.js";
import { copy, download } from "./export.js";
import { coloured, highlighted, indented, isJson, jsonError, looksLikeJson } from "./json.js";
import { breadcrumbs } from "./keys.js";
import { bytesOf, hex, inert, timestamp, size, textOf, visible, integer } from "./text.js";

// The editor highlights the whole text again at every keystroke.
const MAX_HIGHLIGHTED_EDIT = 20_000;

export function value(root, fail, key, settings) {
  let isClosed = false;
  let showsSecrets = false;
  let revision = 0;
  let latestRequest = 0;
  let changes = [];
  let authors = new Map();
  const [shown, history, edit] = [h("div"), h("div"), h("div")];

  const read = (at) => call("inspect/value", { key: encode(key), revision: String(at), show_secrets: showsSecrets });

  const showValue = async () => {
    const number = ++latestRequest;
    try {
      const at = changes.findIndex((change) => Number(change.revision) === revision);
      const previous = at >= 0 && changes[at + 1];
      const [now, before] = await Promise.all([read(revision), previous && revision ? read(previous.revision) : null]);
      if (isClosed || number !== latestRequest) return; // another revision was chosen meanwhile
      const isDeleted = !now.kv;
      show(shown,
        h("h2", null, revision ? `Revision ${integer(revision)}` : "Value"),
        isDeleted ? h("p", null, revision ? "The key was deleted here." : "This key does not exist.") : [facts(now), exportTools(key, now, key.includes("/secrets/") && !showsSecrets)],
        before && revision ? difference(before.text ?? "", now.text ?? "") : !isDeleted && h("pre", { class: "value", tabindex: "0" }, highlighted(now.text ?? "")),
        now.is_cut && h("p", { class: "quiet" }, "The value is truncated. Copy and Download give all of it."),
        key.includes("/secrets/") && h("label", null, h("input", {
          type: "checkbox",
          checked: showsSecrets,
          onchange: (event) => { showsSecrets = event.target.checked; showValue(); },
        }), " Show the values of Secrets"));
    } catch (failure) {
      if (!isClosed && number === latestRequest) fail(failure);
    }
  };

  const who = (change) => authors.get(change.revision) ?? change.manager ?? "";
  const drawHistory = (hasMore) => show(history,
    h("h2", null, "History"),
    changes.length === 0
      ? h("p", { class: "quiet" }, "No revisions of this key are stored.")
      : table(`Newest first. Select a revision to see its diff.${changes.some(who) ? "" : " Enable the audit log to see who made each change."}`,
        [{ title: "Revision", number: true }, { title: "When" }, { title: "What" }, { title: "Size", number: true }, { title: "Who" }],
        changes.map((change) => [
          h("button", { type: "button", class: "link", onclick: () => { revision = Number(change.revision); showValue(); } }, integer(change.revision)),
          timestamp(change.time),
          change.is_delete ? "deleted" : Number(change.version) === 1 ? "created" : "changed",
          change.is_delete ? "" : size(change.value_bytes),
          who(change),
        ])),
    hasMore && h("p", { class: "quiet" }, "There are older changes: raftkv history shows them all."));

  const load = async () => {
    try {
      const response = await call("inspect/changes", { key: encode(key) });
      if (isClosed) return;
      changes = response.changes ?? [];
      drawHistory(response.more);
      await showValue();
      if (changes.length) findAuthors(response.more);
    } catch (failure) {
      if (!isClosed) fail(failure);
    }
  };

  // Requires root and an audit log. The history is complete without the authors, so errors are ignored.
  const findAuthors = async (hasMore) => {
    try {
      const response = await call("inspect/authors", {
        key: encode(key),
        revisions: changes.map((change) => change.revision),
        deletions: changes.filter((change) => change.is_delete).map((change) => change.revision),
      });
      authors = new Map((response.authors ?? []).map((each) => {
        const name = each.user || each.certificate;
        return [each.revision, `${name ? `${name} at ` : ""}${each.address} (${each.method})`];
      }));
      if (!isClosed && authors.size) drawHistory(hasMore);
    } catch { /* see above */ }
  };

  if (settings.may_write) show(edit, editor(key, load));
  show(root, breadcrumbs(key), h("h1", { class: "key" }, visible(key)), shown, edit, history);
  load();
  return () => { isClosed = true; };
}

function facts(response) {
  const { kv } = response;
  return h("p", { class: "quiet" },
    `${size(response.value_bytes)}, version ${integer(kv.version)}, changed at revision ${integer(kv.mod_revision)}, created at ${integer(kv.create_revision)}`,
    Number(kv.lease ?? 0) !== 0 && `, attached to lease ${hex(kv.lease)}`);
}

// Both buttons give the stored bytes of the displayed revision, not the text that was formatted for display.
function exportTools(key, response, isMasked) {
  const status = h("span", { class: "quiet", role: "status" });
  const button = (label, use) => h("button", {
    type: "button",
    disabled: isMasked,
    title: isMasked && "Show the values of Secrets first",
    onclick: async () => {
      try {
        const { kv } = await call("inspect/value", { key: encode(key), revision: response.kv.mod_revision, raw: true });
        show(status, await use(decode(kv.value)));
      } catch (failure) {
        show(status, failure.message);
      }
    },
  }, label);
  const copyValue = async (bytes) => {
    const text = bytes.includes("\0") ? null : textOf(bytes);
    await copy(text ?? response.text);
    return text === null ? "Copied as displayed, because the value is binary. Download it for the exact bytes." : "Copied.";
  };
  return h("p", { class: "tools" }, button("Copy", copyValue), button("Download", (bytes) => download(key, bytes)), status);
}

function difference(before, after) {
  const lines = diff(before, after);
  if (lines.every(([kind]) => kind === " " || kind === "…")) return h("p", null, "No visible changes.");
  const names = { "+": "added", "-": "removed", "…": "gap" };
  // Adjacent lines of one kind share an element: with one for each line, a long diff blocks the page for many seconds.
  const blocks = [];
  for (const [kind, line] of lines) {
    if (blocks.at(-1)?.kind !== kind) blocks.push({ kind, texts: [] });
    blocks.at(-1).texts.push(`${kind} ${line}`);
  }
  return h("pre", { class: "value diff", tabindex: "0", "aria-label": "Lines marked + were added, and lines marked - were removed" },
    blocks.map(({ kind, texts }) => h("span", { class: names[kind] }, texts.join("\n"))));
}

// Only where the operator allows it: --console=read-write.
function editor(key, changed) {
  // Disabled until the current value has loaded, because it would overwrite any input.
  const text = h("textarea", { rows: 14, spellcheck: "false", "aria-label": "New value", disabled: true });
  const name = h("input", { class: "key", "aria-label": "Key", value: textOf(key) ?? "", size: 40 });
  const oldName = name.value; // without line breaks, which this field cannot hold
  const message = h("p", { role: "status" });
  let known = null;
  let lineEnd = "\n";
  let wasJson = false;

  const colours = h("pre", { "aria-hidden": "true", tabindex: "-1" });
  const followScroll = () => { colours.scrollTop = text.scrollTop; };
  const syntax = h("span", { class: "quiet", role: "status" });
  const format = h("button", { type: "button", hidden: true, onclick: () => { text.value = indented(text.value); checkSyntax(); } }, "Indent JSON");
  const checkSyntax = () => {
    format.hidden = text.disabled || !(wasJson || looksLikeJson(text.value));
    const error = format.hidden ? "" : jsonError(text.value);
    format.disabled = error !== "";
    show(syntax, error && `Invalid JSON: ${error}`);
    // An escaped control character is wider than the original, so the copy would not line up.
    const isColoured = !format.hidden && text.value.length <= MAX_HIGHLIGHTED_EDIT && inert(text.value) === text.value;
    show(colours, isColoured && [coloured(text.value), "\n"]);
    followScroll();
  };
  text.addEventListener("scroll", followScroll);
  text.addEventListener("input", checkSyntax);

  const open = async () => {
    const found = (await call("kv/range", { key: encode(key) })).kvs?.[0];
    const old = textOf(decode(found?.value));
    known = found ?? null;
    deleteButton.disabled = false;
    lineEnd = old?.includes("\r\n") ? "\r\n" : "\n";
    text.value = old ?? "";
    // A textarea normalises every line break to "\n".
    const isKept = old !== null && text.value.replaceAll("\n", lineEnd) === old;
    text.disabled = save.disabled = !isKept;
    message.textContent = isKept ? "" : "This value is not plain text, so it cannot be edited here.";
    wasJson = isJson(text.value);
    checkSyntax();
  };
  // Fails if another client has modified the key since it was loaded.
  const change = async (target, revision, request) => {
    try {
      const response = await call("kv/txn", {
        compare: [{ key: encode(target), target: "MOD", result: "EQUAL", mod_revision: revision }],
        success: [request],
      });
      message.textContent = response.succeeded ? "Done." : "Not saved: the key was modified by another client. Reload it.";
      if (response.succeeded && target !== key) location.hash = `#/key/${encodeURIComponent(encode(target))}`;
      else if (response.succeeded) { await open(); changed(); }
    } catch (failure) {
      show(message, failure.message);
    }
  };
  const knownRevision = () => known?.mod_revision ?? "0";
  const put = () => {
    if (wasJson && jsonError(text.value) && !confirm("The value is no longer valid JSON. Save it anyway?")) return;
    const target = name.value === oldName ? key : bytesOf(name.value);
    const revision = target === key ? knownRevision() : "0";
    const value = encode(bytesOf(text.value.replaceAll("\n", lineEnd)));
    change(target, revision, { request_put: { key: encode(target), value, ignore_lease: revision !== "0" } });
  };
  const remove = () => {
    if (confirm(`Delete ${visible(key)}?`)) change(key, knownRevision(), { request_delete_range: { key: encode(key) } });
  };
  const save = h("button", { type: "button", onclick: put, disabled: true }, "Save");
  // Disabled until the revision is known; otherwise the deletion would be reported as a conflict.
  const deleteButton = h("button", { type: "button", class: "danger", onclick: remove, disabled: true }, "Delete");
  const begin = () => open().catch((failure) => { show(message, failure.message); });
  return h("details", { class: "card", ontoggle: (event) => event.target.open && begin() },
    h("summary", null, "Edit"),
    name, h("div", { class: "editor" }, colours, text),
    h("p", { class: "tools" }, save, format, deleteButton, syntax),
    message);
}
