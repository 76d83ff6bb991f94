// Fetches the members' samples of the last hour, and keeps those of a member that has stopped.

import { call } from "./api.js";

const KEPT_S = 3600;
const TIMEOUT_MS = 10_000;
const RATES = ["writes_per_s", "reads_per_s"];
const LATENCIES = ["write_p99_s", "read_p99_s", "sync_p99_s", "round_trip_s"];

export const sampling = { step: 5 };
const byMember = new Map();

function samplesOf(member) {
  if (!byMember.has(member.ID)) {
    const columns = Object.fromEntries([...RATES, ...LATENCIES].map((name) => [name, new Map()]));
    byMember.set(member.ID, { columns, newest: 0, isLoading: false });
  }
  return byMember.get(member.ID);
}

// Map(time -> value), the oldest first. Times are by the clock of the member that serves this page.
export const points = (member, name) => samplesOf(member).columns[name];

// Resolves to true if the member had new samples.
export async function fetchSamples(member, now) {
  const samples = samplesOf(member);
  const ahead = Number(member.clock_ahead_s ?? 0);
  const age = now + ahead - samples.newest;
  if (member.error || samples.isLoading || (age > -sampling.step && age < sampling.step)) return false;
  samples.isLoading = true;
  let response;
  try {
    // A negative age means that a clock was set back.
    const request = { member_id: member.ID, after: String(age < 0 ? 0 : samples.newest) };
    response = await call("inspect/samples", request, AbortSignal.timeout(TIMEOUT_MS));
  } catch {
    return false; // it has just stopped
  } finally {
    samples.isLoading = false;
  }
  if (!response.time?.length) return false;
  const step = (sampling.step = response.interval_s);
  const times = response.time.map((time) => Math.round((Number(time) - ahead) / step) * step);
  samples.newest = Number(response.time.at(-1));
  for (const [name, column] of Object.entries(samples.columns)) {
    for (const time of column.keys()) if (time < now - KEPT_S || time >= times[0]) column.delete(time);
    response[name].forEach((value, at) => (value || RATES.includes(name)) && column.set(times[at], value));
  }
  return true;
}
