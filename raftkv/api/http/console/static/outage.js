// The notice above the view while the member that serves this page does not respond, or its data may be outdated.

import { state } from "./cluster.js";
import { h, show } from "./dom.js";
import { data } from "./quorum.js";
import { timeOfDay } from "./text.js";

const notice = document.getElementById("outage");
let drawn = "";

// Links to the same place in the other members' consoles.
export const otherMembers = () => state.others.length > 0 && h("p", { class: "tools" }, "Continue on another member:", state.others.map((member) =>
  h("a", { class: "button", href: member.url + location.hash }, member.name, " ", h("span", { class: "quiet" }, member.url.split("/")[2]))));

// A heading and its explanation, or null.
function trouble(isOut) {
  if (isOut) {
    return [`This member is ${state.error?.activity ?? "not responding"}.`,
      state.respondedAt > 0 && `It last responded at ${timeOfDay(state.respondedAt)}, so what you see below may be out of date. `];
  }
  if (data.state !== "outdated") return null;
  return ["What you see may be outdated.", `No quorum has confirmed it${state.hasLeader ? "" : ": this member has no leader, and may be cut off"}. `];
}

export function drawOutage(isOut) {
  const found = trouble(isOut);
  notice.hidden = !found;
  document.body.classList.toggle("stale", isOut);
  // Redraw only on a change, or a screen reader would read it again.
  const content = found ? JSON.stringify([found, state.others, location.hash]) : "";
  if (content === drawn) return;
  drawn = content;
  show(notice, found && [h("h1", null, found[0]), h("p", null, found[1], "The page keeps trying."), otherMembers()]);
}
