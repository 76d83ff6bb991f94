// Hands a value to the user: on the clipboard, or as a file.

import { visible } from "./text.js";

const KEEP_URL_MS = 60_000;

export async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // Browsers offer that API only to HTTPS and localhost.
  const fill = (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", fill);
  const isCopied = document.execCommand("copy");
  document.removeEventListener("copy", fill);
  if (!isCopied) throw new Error("The browser did not allow copying. Download the value instead.");
}

// The file is named after the last segment of the key.
export function download(key, bytes) {
  const link = document.createElement("a");
  link.download = visible(key.split("/").findLast(Boolean) ?? "").replace(/[^\p{L}\p{N}._-]+/gu, "_").slice(-100) || "value";
  link.href = URL.createObjectURL(new Blob([Uint8Array.from(bytes, (each) => each.charCodeAt(0))], { type: "application/octet-stream" }));
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), KEEP_URL_MS);
}
