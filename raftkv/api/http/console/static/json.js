// Highlights and indents JSON. Both work on its tokens, because parsing would round large numbers.

import { h } from "./dom.js";

const TOKENS = /("[^"\\]*(?:\\.[^"\\]*)*"|[^\s"{}[\],:]+|[{}[\],:])/;
// Each token becomes an element, so a longer text would be slow to draw.
const MAX_CHARACTERS = 200_000;
// Indentation grows with the square of the depth.
const MAX_LEVELS = 40;

// Why the text is not JSON; empty if it is.
export function jsonError(text) {
  try {
    JSON.parse(text);
    return "";
  } catch (failure) {
    return failure.message;
  }
}

export const looksLikeJson = (text) => /^\s*[{[]/.test(text);
export const isJson = (text) => looksLikeJson(text) && !jsonError(text);

// The text as children of an element; unchanged unless it is a JSON object or array.
export const highlighted = (text) => (text.length <= MAX_CHARACTERS && isJson(text) ? coloured(text) : text);

// The text may be invalid JSON, as it is while it is being typed.
export function coloured(text) {
  // Tokens are at the odd positions, with white space between them.
  return text.split(TOKENS).map((part, at, parts) => {
    if (at % 2 === 0 || "{}[],:".includes(part)) return part;
    const kind = part[0] !== '"' ? "literal" : parts[at + 2] === ":" ? "name" : "string";
    return h("span", { class: `json-${kind}` }, part);
  }).filter(Boolean);
}

// `text` must be valid JSON.
export function indented(text) {
  let level = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(level, MAX_LEVELS))}`;
  const opens = (token) => token === "{" || token === "[";
  const closes = (token) => token === "}" || token === "]";
  return text.split(TOKENS).filter((_, at) => at % 2).map((token, at, tokens) => {
    level += opens(token) - closes(token);
    if (opens(token)) return closes(tokens[at + 1]) ? token : token + newLine();
    if (closes(token)) return opens(tokens[at - 1]) ? token : newLine() + token;
    return token === "," ? token + newLine() : token === ":" ? ": " : token;
  }).join("");
}
