// Calls the JSON gateway of the member that served this page.

const STORED = "raftkv-token";
let token = sessionStorage.getItem(STORED) ?? "";

export class Refused extends Error {
  constructor(code, message) {
    super(message);
    this.code = code;
  }
  // The member wants to know who asks.
  get needsLogin() {
    return this.code === 16 || /user name is empty|invalid auth token/.test(this.message);
  }
  get isDenied() {
    return this.code === 7;
  }
}

export async function call(path, body, signal) {
  const headers = { "content-type": "application/json" };
  if (token) headers.authorization = token;
  let response;
  try {
    response = await fetch(`v3/${path}`, { method: "POST", headers, body: JSON.stringify(body ?? {}), signal });
  } catch (failure) {
    if (failure.name === "AbortError") throw failure;
    throw new Refused(14, "This member does not answer. If it is down, open the console of another one.");
  }
  const text = await response.text();
  let answer;
  try {
    answer = JSON.parse(text);
  } catch {
    throw new Refused(2, text.trim() || `The member answered with status ${response.status}.`);
  }
  if (!response.ok) throw new Refused(answer.code ?? 2, answer.message ?? answer.error ?? text);
  return answer;
}

export async function login(name, password) {
  token = "";
  token = (await call("auth/authenticate", { name, password })).token;
  sessionStorage.setItem(STORED, token);
}

export function logout() {
  token = "";
  sessionStorage.removeItem(STORED);
}

export const isLoggedIn = () => token !== "";
export const settings = async () => (await fetch("console/settings.json")).json();

// Bytes, in JSON.
export const encode = (bytes) => btoa(bytes);
export const decode = (base64) => atob(base64 ?? "");
