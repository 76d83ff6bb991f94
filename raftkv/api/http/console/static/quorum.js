// Reads data from the member's own store, which also works in a partition, and knows whether a quorum has confirmed it.

import { call, encode, NEEDS_LEADER } from "./api.js";

const PATIENCE_MS = 3000; // a leader that was just cut off would hold the request for longer
const SHARED_MS = 1000; // the reads of one click share a probe
const TOO_MANY_REQUESTS = 8;
// A linearizable read that finds next to nothing, and that every user may send.
const PROBE = { linearizable: true, limit: 1, start: encode("\xff".repeat(8)) };

// The data of the current view: "none", "confirmed" or "outdated". It stays outdated until the view is drawn again.
export const data = { state: "none", onChange: () => {} };
let probe = null;

export function setData(state) {
  if (state === "none") probe = null;
  data.state = state;
  data.onChange();
}

// A revision that includes every acknowledged write, or null if the member cannot find one out.
async function confirmedRevision() {
  try {
    return BigInt((await call("inspect/children", PROBE, AbortSignal.timeout(PATIENCE_MS), NEEDS_LEADER)).header.revision);
  } catch (failure) {
    if (failure.code === TOO_MANY_REQUESTS) throw failure; // that says nothing about the quorum
    return failure.isDenied ? 0n : null; // permissions are checked after the confirmation
  }
}

export const hasQuorum = () => confirmedRevision().then((revision) => revision !== null, () => false);

// `confirmedRevision`, for the current view.
export function probed() {
  if (!probe || performance.now() - probe.sent > SHARED_MS) {
    probe = { sent: performance.now(), revision: data.state === "outdated" ? null : confirmedRevision() };
  }
  return probe.revision;
}

// `call`, for all data that a view shows.
export async function read(path, body, signal) {
  const revision = await probed();
  const response = await call(path, body, signal);
  // A proxy may have sent the two requests to different members.
  if (revision === null || BigInt(response.header.revision) < revision) setData("outdated");
  else if (data.state === "none") setData("confirmed");
  return response;
}
