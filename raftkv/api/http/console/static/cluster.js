// Polls the cluster's health. After a failure, the last response is kept.

import { call, Unreachable } from "./api.js";
import { hex } from "./text.js";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 10_000; // a hung member keeps its connections open

// `others`: the members except the one that serves this page. `respondedAt`: when that one last responded.
export const state = { response: null, error: null, others: [], respondedAt: 0 };
const listeners = new Set();
let timer = 0;
let latestRequest = 0;

export const metric = (member, name) => member.figures?.find((each) => each.name === name)?.value ?? 0;
export const nameOf = (member) => member.name || hex(member.ID);

function rememberOthers({ header, members }) {
  state.others = (members ?? []).filter((each) => each.ID !== header.member_id)
    .map((each) => ({ ID: each.ID, name: each.name, client_urls: each.client_urls ?? each.clientURLs }));
}

async function poll() {
  const number = ++latestRequest;
  if (!document.hidden) {
    try {
      const response = await call("inspect/cluster", {}, AbortSignal.timeout(TIMEOUT_MS));
      if (number !== latestRequest) return; // refresh() has sent a newer request
      state.response = response;
      state.error = null;
      rememberOthers(response);
    } catch (failure) {
      if (number !== latestRequest) return;
      state.error = failure;
      // Only root may inspect the cluster, but every user may list its members.
      if (failure.isDenied && !state.others.length) call("cluster/member/list").then(rememberOthers, () => {});
    }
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
