// Creates, changes and deletes a key. Only where the operator allows it: --console=read-write.

import { call, decode, encode, userName, NEEDS_LEADER } from "./api.js";
import { h, show } from "./dom.js";
import { coloured, indented, isJson, jsonError, looksLikeJson } from "./json.js";
import { keyLink, path } from "./place.js";
import { bytesOf, inert, integer, textOf, visible } from "./text.js";

// The editor highlights the whole text again at every keystroke.
const MAX_HIGHLIGHTED = 20_000;

// By user and path. An editor outlives its view if that is only drawn again, or if it has unsaved changes.
const editors = new Map();
// The confirmation of a save under another name, which that key's editor shows.
let handedOver = "";

export const forgetSavedEditors = () => editors.forEach((each, place) => each.isDraft() || editors.delete(place));

// The element sends the event "reload" when the key may have changed. `isNew`: `key` only begins the name of a new key.
export function editor(key, isNew = false) {
  const [place, confirmed] = [JSON.stringify([userName(), path()]), handedOver];
  handedOver = "";
  if (editors.has(place)) return editors.get(place).resume();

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
  const isDraft = () => !unsaved.hidden;
  const reloadView = () => element.dispatchEvent(new Event("reload", { bubbles: true }));
  const onInput = () => {
    unsaved.hidden = false;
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
    unsaved.hidden = true;
    show(message);
    load();
    reloadView();
  };

  // Puts `value`, or deletes the key if that is null, unless the key has changed since `revision`.
  const change = async (target, revision, value) => {
    const [only, focused] = [{ key: encode(target) }, document.activeElement];
    fields.disabled = true;
    show(message, "Saving …");
    try {
      const { header, succeeded, responses } = await call("kv/txn", {
        compare: [{ ...only, target: "MOD", result: "EQUAL", mod_revision: revision }],
        success: [value === null ? { request_delete_range: only } : { request_put: { ...only, value, ignore_lease: revision !== "0" } }],
        failure: [{ request_range: only }],
      }, undefined, NEEDS_LEADER);
      const found = responses[0].response_range?.kvs?.[0] ?? null;
      if (succeeded && value === null) done(target, null, `Deleted at revision ${integer(header.revision)}.`);
      else if (succeeded) done(target, { value, mod_revision: header.revision }, `Saved as revision ${integer(header.revision)}.`);
      // An earlier attempt may have succeeded although its response was lost.
      else if ((found && (found.value ?? "")) === value) done(target, found, found ? "The key already has this value." : "The key is already deleted.");
      else if (revision === "0") show(message, "Not saved: the key ", h("a", { href: keyLink(target) }, visible(target)), " already exists. Choose another name, or edit that key.");
      else show(message, "Not saved: another client has changed the key meanwhile. Discard changes loads its current value.");
    } catch (failure) {
      const mayBeDone = failure.isUnavailable && !failure.message.endsWith("no leader");
      show(message, mayBeDone ? "It is unknown whether this was saved: " : "Not saved: ", failure.message);
    }
    fields.disabled = false;
    if (document.activeElement === document.body) focused.focus({ preventScroll: true });
  };
  const done = (target, stored, confirmation) => {
    unsaved.hidden = true;
    if (isNew || target !== key) {
      if (!element.isConnected) return; // the user has moved on
      handedOver = confirmation;
    } else {
      fill(stored);
      show(message, confirmation);
      reloadView();
    }
    if (element.isConnected) location.hash = keyLink(target);
  };
  const put = () => {
    if (wasJson && jsonError(text.value) && !confirm("The value is no longer valid JSON. Save it anyway?")) return;
    const target = name.value === oldName ? key : bytesOf(name.value);
    change(target, (target === key && known?.mod_revision) || "0", encode(bytesOf(text.value.replaceAll("\n", lineEnd))));
  };
  const remove = () => confirm(`Delete ${visible(key)}?`) && change(key, known.mod_revision, null);

  const save = h("button", { type: "button", onclick: put, disabled: true }, "Save");
  const deleteButton = h("button", { type: "button", class: "danger", onclick: remove, hidden: true }, "Delete");
  const fields = h("fieldset", { oninput: onInput },
    name, h("div", { class: "editor" }, colours, text),
    h("p", { class: "tools" }, save, h("button", { type: "button", onclick: discard }, "Discard changes"), format, deleteButton, syntax));
  const resume = () => {
    if (card.open && (text.disabled || !isDraft())) load();
    return element;
  };
  const card = h("details", { class: "card", ontoggle: resume }, h("summary", null, isNew ? "New key" : "Edit", unsaved), fields);
  const element = h("div", null, card, message);
  editors.set(place, { isDraft, resume });
  return element;
}
