// Calls the JSON gateway of the member that served this page.

const STORED = "raftkv-login";
let user = JSON.parse(sessionStorage.getItem(STORED)); // the name and the token, or null

export class ApiError extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
  // The member requires authentication.
  get needsLogin() {
    return this.code === 16 || /user name is empty|invalid auth token/.test(this.message);
  }
  get isDenied() {
    return this.code === 7;
  }
  get isUnavailable() {
    return this.code === 14;
  }
}

// The member that serves this page has not responded, or has no store to serve. `activity`: what it is doing instead.
export class Unreachable extends ApiError {
  constructor(activity = "not responding") {
    super(14, `This member is ${activity}. Open another member's console.`);
    this.activity = activity;
  }
}

// A member that does not serve yet then says why, instead of holding the request.
export const OWN_CLIENT = { "x-raftkv-client": "console" };
// A member without a leader then fails at once, instead of waiting for one.
export const NEEDS_LEADER = { "grpc-metadata-hasleader": "true" };

export async function call(path, body, signal, metadata) {
  const headers = { ...OWN_CLIENT, ...metadata, "content-type": "application/json" };
  if (user && path !== "auth/authenticate") headers.authorization = user.token;
  let response, text;
  try {
    response = await fetch(`v3/${path}`, { method: "POST", headers, body: JSON.stringify(body ?? {}), signal });
    text = await response.text();
  } catch (failure) {
    if (failure.name === "AbortError") throw failure;
    throw new Unreachable();
  }
  let result;
  try {
    result = JSON.parse(text);
  } catch {
    if (response.status >= 502 && response.status <= 504) throw new Unreachable(); // from a proxy in front of it
    throw new ApiError(2, text.trim() || `The member responded with status ${response.status}.`);
  }
  const offline = response.status === 503 && /^raftkv: this member is ((?:repairing|verifying|waiting) [^:]+)/.exec(result.message);
  if (offline) throw new Unreachable(offline[1]);
  const sentAway = response.status === 503 && /^there is no connection available: (.+)/.exec(result.message);
  if (sentAway && path === "inspect/cluster") throw new Unreachable(`not serving: ${sentAway[1]}`);
  if (sentAway) throw new ApiError(14, `Open another member's console: ${sentAway[1]}.`);
  if (result.message?.endsWith("not supported for learner")) throw new ApiError(9, "This member is a learner. Open a voting member's console for this.");
  if (!response.ok) throw new ApiError(result.code ?? 2, result.message ?? result.error ?? text);
  return result;
}

export async function login(name, password) {
  const { token } = await call("auth/authenticate", { name, password }, undefined, NEEDS_LEADER);
  user = { name, token };
  sessionStorage.setItem(STORED, JSON.stringify(user));
}

export function logout() {
  user = null;
  sessionStorage.removeItem(STORED);
}

export const userName = () => user?.name;
export const settings = async () => (await fetch("console/settings.json")).json();

// The gateway encodes bytes as base64.
export const encode = (bytes) => btoa(bytes);
export const decode = (base64) => atob(base64 ?? "");
