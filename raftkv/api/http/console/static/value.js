// One key: its value, its history, and the diff of each revision.

import { call, decode, encode } from "./api.js";
import { diff } from "./diff.js";
import { h, show, table } from "./dom.js";
import { editor } from "./editor.js";
import { copy, download } from "./export.js";
import { highlighted } from "./json.js";
import { breadcrumbs } from "./keys.js";
import { followParameters, keyLink, linkWith, parameter, scrollTo } from "./place.js";
import { read } from "./quorum.js";
import { escaped, hex, inert, literal, timestamp, size, textOf, visible, integer } from "./text.js";

const OUT_OF_RANGE = 11; // the revision is compacted, or in the future
const REVISION = /^[1-9]\d{0,17}$/;
const ESCAPES = "Bytes that are not printable text are shown as \\xNN, and backslashes are doubled.";

const note = (text) => h("p", { class: "quiet" }, text);
const block = (content, kind = "") => h("pre", { class: `value ${kind}`, tabindex: "0" }, content);

export function value(root, fail, key, settings) {
  const controller = new AbortController();
  const { signal } = controller;
  let showsSecrets = false;
  let latestRequest = 0;
  let [changes, hasMore, authors] = [[], false, new Map()];
  const [shown, history] = [h("div"), h("div")];

  const textAt = (revision) => read("inspect/value", { key: encode(key), revision, show_secrets: showsSecrets }, signal);
  const fetchBytes = async ({ kv }) => decode((await call("inspect/value", { key: encode(key), revision: kv.mod_revision, raw: true }, signal)).kv.value);

  // The value that this revision has replaced, if there is one and it is not compacted.
  const replacedBy = async (revision, now) => {
    if (!(Number(revision) > 1) || (now.kv && now.kv.mod_revision !== revision)) return null;
    try {
      const before = await textAt(String(BigInt(revision) - 1n));
      return before.kv ? before : null;
    } catch (failure) {
      if (failure.code !== OUT_OF_RANGE) throw failure;
      return null;
    }
  };

  const changed = async (before, now, isMasked) => {
    const cut = (before.is_cut || now.is_cut) && note("The value is truncated, so there may be further changes.");
    if ((before.text ?? "") !== (now.text ?? "")) return [difference(before.text ?? "", now.text ?? ""), cut];
    if (!now.kv) return null;
    // Formatting hides white space, and what Kubernetes has encrypted.
    const [old, fresh] = await Promise.all([fetchBytes(before), fetchBytes(now)]);
    if (old === fresh) return h("p", null, "The same value was written again.");
    if (isMasked) return h("p", null, "The stored bytes differ. Show the values of Secrets to compare them.");
    return [note(`Only the raw values differ. ${ESCAPES}`), difference(literal(old), literal(fresh))];
  };

  const revisionAt = async (revision) => {
    if (revision && !REVISION.test(revision)) return h("p", { role: "alert" }, "This revision cannot be shown: it is not a positive whole number.");
    const now = await textAt(revision || "0");
    const before = await replacedBy(revision, now);
    const isSecret = now.is_secret || before?.is_secret;
    const isMasked = isSecret && !showsSecrets;
    // The first is the default.
    const forms = [
      before && ["diff", "Diff", () => changed(before, now, isMasked)],
      now.kv && ["whole", before ? "Whole value" : "Formatted", () =>
        [block(highlighted(now.text ?? "")), now.is_cut && note("The value is truncated. Raw, Copy and Download give all of it.")]],
      now.kv && ["raw", "Raw", async () => (isMasked ? h("p", null, "Show the values of Secrets first.") : raw(await fetchBytes(now)))],
    ].filter(Boolean);
    const chosen = forms.find(([name]) => name === parameter("as")) ?? forms[0];
    const tab = (form, at) => h("a", { href: linkWith({ revision, as: at && form[0] }), class: "button", "aria-current": form === chosen && "true" }, form[1]);
    const reveal = (event) => { showsSecrets = event.target.checked; showValue(); };
    return [
      now.kv ? facts(now) : h("p", null, before ? "The key was deleted here." : `This key ${revision ? "did not exist then" : "does not exist"}.`),
      h("p", { class: "tools" }, now.kv && [forms.map(tab), exportTools(key, now, () => fetchBytes(now), isMasked)],
        isSecret && h("label", null, h("input", { type: "checkbox", checked: showsSecrets, onchange: reveal }), " Show the values of Secrets")),
      await chosen?.[2](),
    ];
  };

  const showValue = async () => {
    const [number, revision] = [++latestRequest, parameter("revision")];
    let content;
    try {
      content = await revisionAt(revision);
    } catch (failure) {
      if (signal.aborted || number !== latestRequest) return;
      if (!revision || failure.code !== OUT_OF_RANGE) return fail(failure);
      content = h("p", { role: "alert" }, `This revision cannot be shown: ${failure.message}`);
    }
    if (number !== latestRequest) return; // another revision was chosen meanwhile
    show(shown,
      h("div", { class: "heading" }, h("h2", null, revision ? `Revision ${REVISION.test(revision) ? BigInt(revision).toLocaleString("en") : revision}` : "Value"),
        revision && h("a", { href: keyLink(key) }, "Show the current value")),
      content);
  };

  const who = (change) => authors.get(change.revision) ?? change.manager ?? "";
  // A click on the selected one changes no URL, so it has to scroll by itself.
  const link = (revision) => h("a", {
    href: linkWith({ revision }),
    ...(revision === parameter("revision") && { "aria-current": "true", onclick: () => scrollTo({}) }),
  }, integer(revision));
  const drawHistory = () => show(history,
    h("h2", null, "History"),
    changes.length === 0
      ? note("No revisions of this key are stored.")
      : table(`Newest first. Select a revision to see its diff.${changes.some(who) ? "" : " Enable the audit log to see who made each change."}`,
        [{ title: "Revision", number: true }, { title: "When" }, { title: "What" }, { title: "Size", number: true }, { title: "Who" }],
        changes.map((change) => [
          link(change.revision),
          timestamp(change.time),
          change.is_delete ? "deleted" : Number(change.version) === 1 ? "created" : "changed",
          change.is_delete ? "" : size(change.value_bytes),
          who(change),
        ])),
    hasMore && note("There are older changes: raftkv history shows them all."));

  const load = async () => {
    try {
      ({ changes = [], more: hasMore } = await read("inspect/changes", { key: encode(key) }, signal));
      await showValue(); // first, because it would push the history away under the pointer
      drawHistory();
      if (changes.length) findAuthors();
    } catch (failure) {
      if (!signal.aborted) fail(failure);
    }
  };

  // Requires root and an audit log. The history is complete without the authors, so errors are ignored.
  const findAuthors = async () => {
    try {
      const response = await call("inspect/authors", {
        key: encode(key),
        revisions: changes.map((change) => change.revision),
        deletions: changes.filter((change) => change.is_delete).map((change) => change.revision),
      }, signal);
      authors = new Map((response.authors ?? []).map((each) => {
        const name = each.user || each.certificate;
        return [each.revision, `${name ? `${name} at ` : ""}${each.address} (${each.method})`];
      }));
      if (authors.size) drawHistory();
    } catch { /* see above */ }
  };

  followParameters(() => {
    if (changes.some((change) => change.revision === parameter("revision"))) showValue();
    else load(); // the history may lack it
    drawHistory();
    root.focus({ preventScroll: true });
  }, signal);
  show(root, breadcrumbs(key), h("h1", { class: "key" }, visible(key)), shown, settings.may_write && h("div", { onreload: load }, editor(key)), history);
  load();
  return () => controller.abort();
}

function facts(response) {
  const { kv } = response;
  return note([
    `${size(response.value_bytes)}, version ${integer(kv.version)}, changed at revision ${integer(kv.mod_revision)}, created at ${integer(kv.create_revision)}`,
    Number(kv.lease ?? 0) !== 0 && `, attached to lease ${hex(kv.lease)}`,
  ]);
}

function raw(bytes) {
  const text = textOf(bytes);
  return text !== null && inert(text) === text ? block(text, "raw") : [note(ESCAPES), block(literal(bytes), "raw")];
}

// Both buttons give the stored bytes of the displayed revision, not the text that was formatted for display.
function exportTools(key, response, storedBytes, isMasked) {
  const status = h("span", { class: "quiet", role: "status" });
  const button = (label, use) => h("button", {
    type: "button",
    disabled: isMasked,
    title: isMasked && "Show the values of Secrets first",
    onclick: async () => {
      try {
        show(status, await use(await storedBytes()));
      } catch (failure) {
        show(status, failure.message);
      }
    },
  }, label);
  const copyValue = async (bytes) => {
    const text = bytes.includes("\0") ? null : textOf(bytes);
    await copy(text ?? response.text);
    return text === null ? "Copied as formatted, because the value is binary. Download it for the exact bytes." : "Copied.";
  };
  return h("span", { class: "tools export" }, status, button("Copy", copyValue), button("Download", (bytes) => download(key, bytes)));
}

function difference(before, after) {
  const names = { "+": "added", "-": "removed", "…": "gap" };
  const withEnd = (line) => line.trimEnd() + line.slice(line.trimEnd().length).replace(/\s/g, escaped); // or it would be invisible
  // Adjacent lines of one kind share an element: with one for each line, a long diff blocks the page for many seconds.
  const blocks = [];
  for (const [kind, line] of diff(before, after)) {
    if (blocks.at(-1)?.kind !== kind) blocks.push({ kind, texts: [] });
    blocks.at(-1).texts.push(`${kind} ${kind === " " ? line : withEnd(line)}`);
  }
  return h("pre", { class: "value diff", tabindex: "0", "aria-label": "Lines marked + were added, and lines marked - were removed" },
    blocks.map(({ kind, texts }) => h("span", { class: names[kind] }, texts.join("\n"))));
}
