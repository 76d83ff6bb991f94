// The notice above the last view while the member that serves this page does not respond.

import { state } from "./cluster.js";
import { h, show } from "./dom.js";
import { timeOfDay } from "./text.js";

const notice = document.getElementById("outage");
let drawn = "";

export function drawOutage(isOut) {
  notice.hidden = !isOut;
  document.body.classList.toggle("stale", isOut);
  const { others } = state;
  const activity = state.error?.activity ?? "not responding";
  // Redraw only on a change, or a screen reader would read it again.
  const content = isOut ? JSON.stringify([state.respondedAt, activity, others, location.hash]) : "";
  if (content === drawn) return;
  drawn = content;
  show(notice, isOut && [
    h("h1", null, `This member is ${activity}.`),
    h("p", null, state.respondedAt > 0 && `It last responded at ${timeOfDay(state.respondedAt)}, so what you see below may be out of date. `,
      "The page keeps trying."),
    others.length > 0 && h("p", { class: "tools" }, "Continue on another member:", others.map((member) =>
      h("a", { class: "button", href: member.url + location.hash }, member.name, " ", h("span", { class: "quiet" }, member.url.split("/")[2])))),
  ]);
}
