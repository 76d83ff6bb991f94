// Polls the cluster's health. After a failure, the last response is kept.

import { call, Unreachable, OWN_CLIENT } from "./api.js";
import { hex } from "./text.js";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 10_000; // a hung member keeps its connections open
// The member waits longer than this for a peer that has just gone silent. Meanwhile its last verdict is in doubt.
const OVERDUE_MS = 1500;

// `others`: the names and URLs of the other members' consoles. `respondedAt`: when this member last responded.
export const state = { response: null, error: null, others: [], hasLeader: true, respondedAt: 0 };
const listeners = new Set();
let timer = 0;
let latestRequest = 0;

export const metric = (member, name) => member.figures?.find((each) => each.name === name)?.value ?? 0;
export const nameOf = (member) => member.name || hex(member.ID);

// /raftkv/member needs no login, whereas only root may inspect the cluster. After a failure its last response holds.
async function readMemberPage() {
  try {
    const response = await fetch("raftkv/member", { headers: OWN_CLIENT, signal: AbortSignal.timeout(TIMEOUT_MS) });
    const { id, leader, members, peers } = await response.json();
    state.hasLeader = leader !== null;
    const isHttp = (url) => /^https?:\/\//.test(url); // members choose their own URLs
    state.others = members.filter((each) => each.id !== id).map((each) => ({
      name: each.name || each.id,
      // A peer that this member has never reached has not said where its console is.
      url: peers.find((peer) => peer.id === each.id)?.console_url ?? each.client_urls.filter(isHttp).map((url) => `${url}/console`)[0],
    })).filter((each) => isHttp(each.url));
  } catch { /* see above */ }
}

async function poll() {
  const number = ++latestRequest;
  if (!document.hidden) {
    const overdue = setTimeout(() => document.body.classList.add("overdue"), OVERDUE_MS);
    const [{ value, reason }] = await Promise.allSettled([call("inspect/cluster", {}, AbortSignal.timeout(TIMEOUT_MS)), readMemberPage()]);
    clearTimeout(overdue);
    if (number !== latestRequest) return; // refresh() has sent a newer request
    document.body.classList.remove("overdue");
    state.response = value ?? state.response;
    state.error = reason ?? null;
    if (!(state.error instanceof Unreachable)) state.respondedAt = Date.now() / 1000;
    for (const listener of listeners) listener();
  }
  timer = setTimeout(poll, INTERVAL_MS);
}

export function refresh() {
  clearTimeout(timer);
  poll();
}

// Returns a function that unsubscribes.
export function follow(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export const total = (name) => Math.max(0, ...(state.response?.members ?? []).map((member) => metric(member, name)));
