// Asks how the cluster is, again and again, and remembers the last minutes for the charts.

import { call } from "./api.js";

const EVERY_MS = 2000;
const REMEMBERED = 150;
const PATIENCE_MS = 10_000; // a member that hangs keeps its connections

export const state = { answer: null, error: null, members: new Map() };
const listeners = new Set();
let timer = 0;
let asked = 0;

export const figure = (member, name) => member.figures?.find((each) => each.name === name)?.value ?? 0;

class History {
  constructor() {
    this.rows = { writes: [], reads: [], sync: [], trip: [] };
    this.last = null;
  }

  add(member) {
    const now = {
      at: performance.now() / 1000,
      writes: figure(member, "etcd_mvcc_put_total") + figure(member, "etcd_mvcc_delete_total"),
      reads: figure(member, "etcd_mvcc_range_total"),
      syncs: figure(member, "etcd_disk_wal_fsync_duration_seconds_count"),
      syncSeconds: figure(member, "etcd_disk_wal_fsync_duration_seconds_sum"),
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
    if (row.length > REMEMBERED) row.shift();
  }
}

async function ask() {
  const number = ++asked;
  if (!document.hidden) {
    try {
      const answer = await call("inspect/cluster", {}, AbortSignal.timeout(PATIENCE_MS));
      if (number !== asked) return; // refresh() has asked again meanwhile
      state.answer = answer;
      state.error = null;
      for (const member of state.answer.members ?? []) {
        if (!state.members.has(member.ID)) state.members.set(member.ID, new History());
        state.members.get(member.ID).add(member);
      }
    } catch (failure) {
      if (number !== asked) return;
      state.error = failure;
    }
    for (const listener of listeners) listener();
  }
  timer = setTimeout(ask, EVERY_MS);
}

export function refresh() {
  clearTimeout(timer);
  ask();
}

// Returns the function that ends it.
export function follow(listener) {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

export const total = (name) => Math.max(0, ...(state.answer?.members ?? []).map((member) => figure(member, name)));
