// Keys are binary strings here: one character per byte. These functions format them, and numbers, for display.

// The characters of raftkv/display/escape.py; a test compares them. Line feeds and tabs are allowed.
const CONTROLS = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u206f\ud800-\udfff]/gu;
const BLANKS = /(?<![^ ]) | (?![^ ])|[\xa0\xad\u034f\u115f\u1160\u1680\u180e\u2000-\u200d\u202f\u205f-\u2064\u3000\u3164\ufeff\uffa0]/gu;
export const escaped = (character) => {
  const code = character.charCodeAt(0);
  return code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u${code.toString(16).padStart(4, "0")}`;
};

// One by one, because a function call is limited to about 100,000 arguments.
export const bytesOf = (text) => Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join("");

export function textOf(bytes) {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(Uint8Array.from(bytes, (each) => each.charCodeAt(0)));
  } catch {
    return null;
  }
}

// Escapes control characters and bidirectional overrides.
export const inert = (text) => text.replace(CONTROLS, escaped);

// A name as one line of printable text. Invalid UTF-8 is escaped too, and so is any space that one could overlook.
export const visible = (bytes) => inert(textOf(bytes) ?? bytes.replace(/[\x80-\xff]/g, escaped))
  .replace(/[\t\n]/g, escaped).replace(BLANKS, escaped);

// Bytes as lines of ASCII. Different bytes never give the same text.
export const literal = (bytes) => bytes.replaceAll("\\", "\\\\").replace(/[^\n -~]/g, escaped);

export const integer = (number) => Math.round(Number(number ?? 0)).toLocaleString("en");

export function size(bytes) {
  let value = Number(bytes ?? 0);
  for (const unit of ["B", "kB", "MB", "GB", "TB"]) {
    if (value < 1000 || unit === "TB") return `${value < 10 && unit !== "B" ? value.toFixed(1) : Math.round(value)} ${unit}`;
    value /= 1000;
  }
}

export const counted = (number, name) => `${integer(number)} ${name}${Number(number) === 1 ? "" : "s"}`;
export const rate = (value) => (value === null || value === undefined ? "–" : value >= 10 || value === 0 ? integer(value) : value.toFixed(1));
export const milliseconds = (seconds) =>
  (!seconds ? "–" : seconds >= 1 ? `${seconds.toFixed(1)} s` : `${(seconds * 1000).toFixed(seconds < 0.00995 ? 1 : 0)} ms`);
export const hex = (id) => BigInt(id ?? 0).toString(16);

export function timestamp(seconds) {
  if (!Number(seconds)) return "–";
  return new Date(Number(seconds) * 1000).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium", hourCycle: "h23" });
}

export const timeOfDay = (seconds, withSeconds = true) => new Date(seconds * 1000).toLocaleTimeString(undefined,
  { hour: "2-digit", minute: "2-digit", second: withSeconds ? "2-digit" : undefined, hourCycle: "h23" });

export function duration(seconds) {
  const value = Number(seconds);
  if (value < 120) return `${Math.round(value)} s`;
  if (value < 7200) return `${Math.round(value / 60)} min`;
  if (value < 172800) return `${Math.round(value / 3600)} h`;
  return `${Math.round(value / 86400)} days`;
}

export const ago = (seconds) => (seconds < 120 ? "just now" : `${duration(seconds)} ago`);

// The first key after all that start with `prefix`. "\0" means: no end.
export function afterPrefix(prefix) {
  const rest = prefix.replace(/\xff+$/, "");
  return rest ? rest.slice(0, -1) + String.fromCharCode(rest.charCodeAt(rest.length - 1) + 1) : "\0";
}

// Advice refers to the manual by its files, which a browser cannot open.
export const withoutPaths = (text = "") => text.replace(/docs\/operations\/([\w-]+)\.md(?:, '([^']+)')?/g,
  (_, page, section) => `${section ? `“${section}” in ` : ""}the manual's page on ${page}`);
