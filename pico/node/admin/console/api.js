// Calls the fleet's API, and knows which actions the viewer's rights cover. The node decides about each call anyway.
import { useEffect, useRef, useState } from "./preact.js";

// See ConsoleMount.
export const mount = document.getElementById("console").dataset;
export const query = new URLSearchParams(location.search);

// The results of /fleet/me and /fleet/settings, which main.js loads before it shows a page.
export const viewer = { subject: "", grants: [] };
export const settings = {};

const encode = (values) => new URLSearchParams(Object.entries(values).filter(([, value]) => value));

export const link = (values = {}) => `${mount.path}?${encode(values)}`.replace(/\?$/, "");

// Invisible characters could disguise a text. The values that go back to the API have to stay as they are.
const printable = (key, value) =>
  typeof value === "string" && !["tenant", "next"].includes(key) ? value.replace(/[\p{Cc}\p{Cf}]/gu, "\ufffd") : value;

export async function call(method, path, values = {}, body = undefined) {
  // Only this origin can read the key. See pico.node.admin.sessions.
  const headers = { "x-pico-console": localStorage.getItem("pico-key") ?? "1" };
  const options = { method, headers, body: body && JSON.stringify(body), signal: AbortSignal.timeout(30000) };
  let response, answer;
  try {
    response = await fetch(`${mount.api}${path}?${encode(values)}`, options);
    answer = JSON.parse(await response.text(), printable);
  } catch {
    throw new Error("the node does not answer");
  }
  if (response.ok) return answer;
  const message = [answer.error, answer.detail].filter(Boolean).join(": ");
  throw Object.assign(new Error(message), { status: response.status, answer });
}

export const get = (path, values) => call("GET", path, values);

// Loads data now, and again after each pause while the tab is visible. A failure keeps the former data.
export function useLoaded(load, seconds) {
  const [state, setState] = useState({});
  const latest = useRef({ number: 0 }).current;
  Object.assign(latest, { load, seconds });
  async function reload() {
    clearTimeout(latest.timer);
    const [number, began] = [++latest.number, Date.now()];
    const found = await latest.load().then((data) => ({ data, error: null }), (error) => ({ error }));
    if (number !== latest.number) return;
    setState((former) => ({ ...former, ...found }));
    // A page keeps the database busy for at most a twentieth of the time.
    const pause = Math.max(latest.seconds * 1000, Math.min(20 * (Date.now() - began), 30000));
    if (found.error?.status !== 401) latest.timer = setTimeout(() => document.hidden || reload(), pause);
  }
  useEffect(() => {
    const resume = () => document.hidden || reload();
    reload();
    document.addEventListener("visibilitychange", resume);
  }, []);
  return { ...state, reload };
}

// Runs one action at a time, so that a second click repeats nothing, and keeps its result or its error.
export function useAction(act) {
  const [state, setState] = useState({});
  const busy = useRef(false);
  async function run(...values) {
    if (busy.current) return;
    busy.current = true;
    setState({ busy: true });
    setState(await act(...values).then((result) => ({ result }), (error) => ({ error })));
    busy.current = false;
  }
  return { ...state, run, reset: () => setState({}) };
}

export function grantsWith(right) {
  if (right === "connect" && mount.connectsSeparately) return [{ untenanted: true, endpoints: ["*"] }];
  return mount.readOnly ? [] : viewer.grants.filter((grant) => grant.rights.includes(right));
}

export const hasTenant = (grant, tenant) => (tenant ? (grant.tenants?.includes(tenant) ?? true) : grant.untenanted);

const matches = (pattern, name) =>
  new RegExp(`^${pattern.replace(/[^\w*]/g, "\\$&").replaceAll("*", ".*")}$`).test(name);

// Whether one grant has the right for the tenant and for all of the endpoints.
export const can = (right, tenant, endpoints = [], ports = false) =>
  grantsWith(right).some(
    (grant) =>
      hasTenant(grant, tenant) &&
      (!ports || grant.rights.includes("ports")) &&
      endpoints.every((name) => grant.endpoints.some((pattern) => matches(pattern, name))),
  );

// On the admin port, the console does not know what its viewer may connect to.
export const canCheck = (tenant, endpoints) =>
  can("expose", tenant, endpoints) || (!mount.connectsSeparately && can("connect", tenant, endpoints));
