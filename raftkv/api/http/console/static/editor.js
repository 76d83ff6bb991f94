// Creates, changes and deletes a key. Only where the operator allows it: --console=read-write.

import { call, decode, encode, NEEDS_LEADER } from "./api.js";
import { h, show } from "./dom.js";
import { coloured, indented, isJson, jsonError, looksLikeJson } from "./json.js";
import { keyLink, path } from "./place.js";
import { bytesOf, inert, integer, textOf, visible } from "./text.js";

// The editor highlights the whole text again at every keystroke.
const MAX_HIGHLIGHTED = 20_000;

// By path: the editors with unsaved changes, which outlive their views.
const drafts = new Map();
// The confirmation of a save under another name, which that key's editor shows.
let handedOver = "";

// The element sends the event "saved" after each change. `isNew`: `key` is only how the name of a new key begins.
export function editor(key, isNew = false) {
  const [place, confirmed] = [path(), handedOver];
  handedOver = "";
  if (drafts.has(place)) return drafts.get(place);

  // Disabled until the current value has loaded, because it would overwrite any input.
  const text = h("textarea", { rows: 14, spellcheck: "false", "aria-label": "New value", disabled: true });
  const name = h("input", { class: "key", "aria-label": "Key", size: 40 });
  name.value = textOf(key) ?? "";
  const oldName = name.value; // without line breaks, which this field cannot hold
  const message = h("p", { role: "status" }, confirmed);
  let known = null;
  let lineEnd = "\n";
  let wasJson = false;

  const colours = h("pre", { "aria-hidden": "true", tabindex: "-1" });
  const followScroll = () => { colours.scrollTop = text.scrollTop; };
  const syntax = h("span", { class: "quiet", role: "status" });
  const format = h("button", { type: "button", hidden: true, onclick: () => { text.value = indented(text.value); onInput(); } }, "Indent JSON");
  const checkSyntax = () => {
    format.hidden = text.disabled || !(wasJson || looksLikeJson(text.value));
    const error = format.hidden ? "" : jsonError(text.value);
    format.disabled = error !== "";
    show(syntax, error && `Invalid JSON: ${error}`);
    // An escaped control character is wider than the original, so the copy would not line up.
    const isColoured = !format.hidden && text.value.length <= MAX_HIGHLIGHTED && inert(text.value) === text.value;
    show(colours, isColoured && [coloured(text.value), "\n"]);
    followScroll();
  };
  text.addEventListener("scroll", followScroll);

  const unsaved = h("span", { class: "quiet", hidden: true }, " – unsaved changes");
  const setDraft = (isDraft) => {
    if (isDraft) drafts.set(place, element);
    else drafts.delete(place);
    unsaved.hidden = !isDraft;
  };
  const onInput = () => {
    setDraft(true);
    show(message);
    checkSyntax();
  };

  // `stored`: the key's value and revision, or null if it does not exist.
  const fill = (stored) => {
    known = stored;
    const old = textOf(decode(stored?.value));
    lineEnd = old?.includes("\r\n") ? "\r\n" : "\n";
    text.value = old ?? "";
    // A textarea normalises every line break to "\n".
    const isKept = old !== null && text.value.replaceAll("\n", lineEnd) === old;
    text.disabled = save.disabled = !isKept;
    deleteButton.hidden = !stored;
    if (!isKept) show(message, "This value is not plain text, so it cannot be edited here.");
    wasJson = isJson(text.value);
    checkSyntax();
  };
  const load = async () => {
    text.disabled = save.disabled = true;
    try {
      fill(isNew ? null : (await call("kv/range", { key: encode(key) }, undefined, NEEDS_LEADER)).kvs?.[0] ?? null);
    } catch (failure) {
      show(message, `The current value cannot be read: ${failure.message}`);
    }
  };
  const discard = () => {
    name.value = oldName;
    setDraft(false);
    show(message);
    load();
  };

  // Runs `request` if the key is still at `revision`. Resolves to the new revision, or else shows why not.
  const change = async (target, revision, request) => {
    fields.disabled = true;
    show(message, "Saving …");
    try {
      const compare = [{ key: encode(target), target: "MOD", result: "EQUAL", mod_revision: revision }];
      const response = await call("kv/txn", { compare, success: [request] }, undefined, NEEDS_LEADER);
      if (response.succeeded) return response.header.revision;
      show(message, revision === "0"
        ? ["Not saved: the key ", h("a", { href: keyLink(target) }, visible(target)), " already exists. Choose another name, or edit that key."]
        : "Not saved: another client has changed the key meanwhile. Discard changes loads its current value.");
    } catch (failure) {
      const mayBeDone = failure.isUnavailable && !failure.message.endsWith("no leader");
      show(message, mayBeDone ? "It is unknown whether this was saved: " : "Not saved: ", failure.message);
    } finally {
      fields.disabled = false;
    }
  };
  const done = (target, stored, confirmation) => {
    setDraft(false);
    if (isNew || target !== key) {
      if (!element.isConnected) return; // the user has moved on
      handedOver = confirmation;
    } else {
      fill(stored);
      show(message, confirmation);
      element.dispatchEvent(new Event("saved", { bubbles: true }));
    }
    if (element.isConnected) location.hash = keyLink(target);
  };
  const put = async () => {
    if (wasJson && jsonError(text.value) && !confirm("The value is no longer valid JSON. Save it anyway?")) return;
    const target = name.value === oldName ? key : bytesOf(name.value);
    const revision = (target === key && known?.mod_revision) || "0";
    const value = encode(bytesOf(text.value.replaceAll("\n", lineEnd)));
    const saved = await change(target, revision, { request_put: { key: encode(target), value, ignore_lease: revision !== "0" } });
    if (saved) done(target, { value, mod_revision: saved }, `Saved as revision ${integer(saved)}.`);
  };
  const remove = async () => {
    if (!confirm(`Delete ${visible(key)}?`)) return;
    const deleted = await change(key, known.mod_revision, { request_delete_range: { key: encode(key) } });
    if (deleted) done(key, null, `Deleted at revision ${integer(deleted)}.`);
  };

  const save = h("button", { type: "button", onclick: put, disabled: true }, "Save");
  const deleteButton = h("button", { type: "button", class: "danger", onclick: remove, hidden: true }, "Delete");
  const fields = h("fieldset", { oninput: onInput },
    name, h("div", { class: "editor" }, colours, text),
    h("p", { class: "tools" }, save, h("button", { type: "button", onclick: discard }, "Discard changes"), format, deleteButton, syntax));
  const element = h("div", null,
    h("details", { class: "card", ontoggle: (event) => event.target.open && (text.disabled || unsaved.hidden) && load() },
      h("summary", null, isNew ? "New key" : "Edit", unsaved), fields),
    message);
  return element;
}
