// Polls the cluster's health, and keeps the last few minutes for the charts.

import { call } from "./api.js";

const INTERVAL_MS = 2000;
const MAX_SAMPLES = 150;
const TIMEOUT_MS = 10_000; // a hung member keeps its connections open

export const state = { response: null, error: null, members: new Map() };
const listeners = new Set();
let timer = 0;
let latestRequest = 0;

export const metric = (member, name) => member.figures?.find((each) => each.name === name)?.value ?? 0;

class History {
  constructor() {
    this.rows = { writes: [], reads: [], sync: [], trip: [] };
    this.last = null;
  }

  add(member) {
    const now = {
      at: performance.now() / 1000,
      writes: metric(member, "etcd_mvcc_put_total") + metric(member, "etcd_mvcc_delete_total"),
      reads: metric(member, "etcd_mvcc_range_total"),
      syncs: metric(member, "etcd_disk_wal_fsync_duration_seconds_count"),
      syncSeconds: metric(member, "etcd_disk_wal_fsync_duration_seconds_sum"),
    };
    const last = this.last;
    // A member that has restarted counts from 0 again.
    const known = member.figures && last && now.syncs >= last.syncs && now.writes >= last.writes;
    const seconds = known ? now.at - last.at : 0;
    this.push("writes", known ? (now.writes - last.writes) / seconds : null);
    this.push("reads", known ? Math.max(0, now.reads - last.reads) / seconds : null);
    const syncs = known ? now.syncs - last.syncs : 0;
    this.push("sync", syncs ? (now.syncSeconds - last.syncSeconds) / syncs : null);
    this.push("trip", member.round_trip_s ?? null);
    this.last = member.figures ? now : null;
  }

  push(name, value) {
    const row = this.rows[name];
    row.push(value);
    if (row.length > MAX_SAMPLES) row.shift();
  }
}

async function poll() {
  const number = ++latestRequest;
  if (!document.hidden) {
    try {
      const response = await call("inspect/cluster", {}, AbortSignal.timeout(TIMEOUT_MS));
      if (number !== latestRequest) return; // refresh() has sent a newer request
      state.response = response;
      state.error = null;
      for (const member of state.response.members ?? []) {
        if (!state.members.has(member.ID)) state.members.set(member.ID, new History());
        state.members.get(member.ID).add(member);
      }
    } catch (failure) {
      if (number !== latestRequest) return;
      state.error = failure;
    }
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
