// The notice above the last view while the member that serves this page does not respond.

import { nameOf, state } from "./cluster.js";
import { h, show } from "./dom.js";
import { timeOfDay } from "./text.js";

const notice = document.getElementById("outage");
let drawn = "";

// Members choose their own URLs, so only those that a browser can safely open become links.
function consoleOf(member) {
  const url = member.client_urls?.find((each) => /^https?:\/\//.test(each));
  return url && `${url}/console${location.hash}`;
}

export function drawOutage(isOut) {
  notice.hidden = !isOut;
  document.body.classList.toggle("stale", isOut);
  const others = state.others.filter(consoleOf);
  // Redraw only on a change, or a screen reader would read it again.
  const content = isOut ? JSON.stringify([state.respondedAt, others.map(consoleOf)]) : "";
  if (content === drawn) return;
  drawn = content;
  show(notice, isOut && [
    h("h1", null, "This member is not responding."),
    h("p", null, state.respondedAt > 0 && `It last responded at ${timeOfDay(state.respondedAt)}, so what you see below may be out of date. `,
      "The page keeps trying."),
    others.length > 0 && h("p", { class: "tools" }, "Continue on another member:", others.map((member) =>
      h("a", { class: "button", href: consoleOf(member) }, nameOf(member), " ", h("span", { class: "quiet" }, consoleOf(member).split("/")[2])))),
  ]);
}
