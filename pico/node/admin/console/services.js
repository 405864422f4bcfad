// An agent's services, one row for each, with the actions that open below a row.
import { html, useEffect, useRef, useState } from "./preact.js";
import { Icon } from "./icons.js";
import { call, can, canCheck, link, settings, useAction } from "./api.js";
import { Command, Dim, Failure, FailureOrQuestion, Form, Heads, Sign, Targets } from "./parts.js";
import { between, capital, clock, command, duration, fullName, hostAndPort, plural, until, withScheme } from "./words.js";

const COLUMNS = ["Name", "Address at the customer", "State", "Closes", "Asked by", html`<span class="vh">Actions</span>`];
const LIFETIMES = [["1 hour", 3600], ["4 hours", 14400], ["1 day", 86400], ["7 days", 604800], ["no limit", ""]];
const STEPS = { limits: "allowed", name: "name", connection: "connection", tls: "TLS", http: "HTTP" };
const GATEWAY_PORT = "7000";
const MAX_TIMED_HOURS = 30 * 24;

export const check = ({ name, tenant }, endpoint) => call("POST", `/agents/${name}/checks`, { tenant }, { endpoint });

// The sign and the words for the state of a service. A service without an address is the customer's own.
export function stateOf(agent, { endpoint, state = "applied", problem }) {
  const tunnels = agent.tunnels.filter((each) => each.endpoint === endpoint);
  const down = tunnels.find((each) => each.last_error);
  if (agent.state === "offline") return ["off", "agent is offline"];
  if (state === "refused") return ["refuse", "waiting for the customer"];
  if (state === "failed" || down) return ["fail", `down: ${down?.last_error ?? problem}`];
  if (agent.failing.includes(endpoint)) return ["fail", "down when it was last used"];
  if (state === "cannot be managed") return ["warn", state];
  if (state !== "applied" || !tunnels.length) return ["again", state === "applied" ? "connecting" : state];
  return tunnels.some((each) => each.service === "up") ? ["ok", "works"] : ["off", "not used yet"];
}

export function Services({ agent, open, recent, reload }) {
  const [port, setPort] = useState(localStorage.getItem("pico-gateway-port") ?? GATEWAY_PORT);
  const checkAll = useAction(() => check(agent).finally(reload));
  const served = agent.tunnels.length ? agent.tunnels.map((each) => each.endpoint) : agent.serves;
  const services = new Map([...served.map((endpoint) => ({ endpoint })), ...agent.services].map((each) => [each.endpoint, each]));
  // Problems come first, but a row that has been shown keeps its place.
  const order = useRef(new Set()).current;
  const rank = (name) => ({ fail: 0, refuse: 1 })[stateOf(agent, services.get(name))[0]] ?? (agent.shared.includes(name) ? 2 : 3);
  for (const name of [...services.keys()].sort().sort((first, second) => rank(first) - rank(second))) order.add(name);
  const isOnline = agent.state === "online";
  const canCheckAll = isOnline && agent.managed && !agent.hidden && canCheck(agent.tenant, agent.endpoints);
  const gateway = port === GATEWAY_PORT ? "pico forward gateway" : command`pico forward gateway --gateway.port ${port}`;
  function choosePort({ target }) {
    if (!target.checkValidity()) return;
    localStorage.setItem("pico-gateway-port", target.valueAsNumber);
    setPort(String(target.valueAsNumber));
  }
  return html`
    <section aria-labelledby="services">
      <header class="line part"><h2 id="services" tabindex="-1">Services</h2>
        <div class="line">
          ${isOnline && can("connect", agent.tenant) && agent.services.some(isWeb) && html`
            <p class="dim">To use Open, run this on your computer:</p><${Command} text=${gateway} />
            <label class="dim wide" title="Change it if your gateway listens on another port.">Gateway's port
              <input type="number" min="1" max="65535" required defaultValue=${port} onInput=${choosePort} /></label>`}
          ${canCheckAll && services.size > 0 &&
          html`<button onClick=${checkAll.run}>${checkAll.busy ? "Checking…" : "Check all"}</button>`}
        </div>
      </header>
      <${Failure} class="none" error=${checkAll.error} />
      ${checkAll.result && html`<div class="none" role="status"><${AgentFacts} ...${checkAll.result} /></div>`}
      ${!services.size ? html`<p class="none dim">${agent.hidden ? "None that you may see." : "None yet."}</p>` : html`<table class="services">
        <${Heads} names=${COLUMNS.map((each) => [each])} />
        ${[...order].filter((name) => services.has(name)).map((name) => html`
          <${Service} key=${name} service=${services.get(name)} checked=${checkAll.result}
            ...${{ agent, port, gateway, reload }} open=${open.filter((each) => each.endpoint === name).length}
            user=${recent.find((each) => each.endpoint === name && between(each.ended, Date.now()) < 300)?.subject} />`)}
      </table>`}
      ${agent.joined && (agent.managed || !agent.since) && html`<${Expose} agent=${agent} reload=${reload} />`}
    </section>`;
}

const isWeb = ({ address }) => address?.startsWith("http");

function Service({ agent, service, open, user, checked, port, gateway, reload }) {
  const { endpoint, address, expires } = service;
  const [panel, setPanel] = useState("");
  const [diagnosis, setDiagnosis] = useState();
  const row = useRef();
  const checking = useAction(() => check(agent, endpoint).then(setDiagnosis).finally(reload));
  const closing = useAction(async () => {
    await call("DELETE", `/agents/${agent.name}/services/${encodeURIComponent(endpoint)}`, { tenant: agent.tenant });
    document.getElementById("services").focus();
    setPanel("");
    await reload();
  });
  useEffect(() => {
    const result = checked?.results?.find((each) => each.endpoint === endpoint);
    if (!result || service.state === "refused") return;
    setDiagnosis({ ...checked, isPart: true });
    setPanel("Check");
  }, [checked]);
  const marking = useAction(async (method) => {
    await call(method, `/replicas/${encodeURIComponent(endpoint)}`, { tenant: agent.tenant });
    document.getElementById("services").focus();
    setPanel("");
    await reload();
  });
  const [sign, words] = stateOf(agent, service);
  const isShared = agent.shared.includes(endpoint);
  const isReplica = agent.replicas.includes(endpoint) && !isShared;
  const isServed = agent.tunnels.some((each) => each.endpoint === endpoint);
  const [canConnect, canChange] = ["connect", "expose"].map((right) => can(right, agent.tenant, [endpoint]));
  const url = isWeb(service) && agent.hostnames[endpoint] && `http://${agent.hostnames[endpoint]}.localhost:${port}`;
  function toggle(name) {
    setPanel(panel === name ? "" : name);
    if (name === "Check" && panel !== name) checking.run();
  }
  function keep() {
    setPanel("");
    row.current.querySelector(".do > :last-child").focus();
  }
  const named = html`<span class="vh"> ${endpoint}</span>`;
  const button = (name, isShown) =>
    isShown
      ? html`<button class="quiet" aria-expanded=${panel === name} onClick=${() => toggle(name)}>${name}${named}</button>`
      : html`<span />`;
  const more = (content) => html`<tr class="more"><td></td><td colspan="5">${content}</td></tr>`;
  const unconnected = user ? `${user} has used it in the last 5 minutes.` : "No one is connected.";
  const effect = open ? `This ends ${plural(open, "open connection")}.` : unconnected;
  return html`
    <tbody class=${{ fail: "down", refuse: "soon" }[sign] ?? (isShared ? "soon" : null)} ref=${row}>
      <tr>
        <td>${endpoint}${service.public && html` <small class="kind">(public)</small>`}
          ${isReplica && html` <button class="quiet kind" aria-label="${endpoint} is a replica" aria-expanded=${panel === "Replica"}
            onClick=${() => toggle("Replica")}>(replica)</button>`}</td>
        <td>${address ? html`<code>${address}</code>` : html`<${Dim}>set by the customer<//>`}</td>
        <td><${Sign} name=${sign}>${words}<//>${open > 0 && html`<${Dim}>, ${open} connected<//>`}</td>
        ${expires ? html`<td data-label="closes">in ${until(expires)}</td>` : html`<td class="dim wide">${address ? "never" : "–"}</td>`}
        <td class="dim" data-label="asked by">${address ? service.by || "–" : "the customer"}</td>
        <td><div class="do">
          ${isServed && canConnect && url
            ? html`<a class="quiet" href=${url} target="_blank" rel="noreferrer">Open${named} <${Icon} name="out" /></a>`
            : html`<span />`}
          ${button("Connect", isServed && canConnect && address)}
          ${button("Check", canCheck(agent.tenant, [endpoint]) && agent.managed && agent.state === "online" && sign !== "refuse")}
          ${button("Close", canChange && address && service.state !== "closing")}
        </div></td>
      </tr>
      ${sign === "refuse" && more(html`<${Refusal} agent=${agent} service=${service} />`)}
      ${isShared && more(html`<div class="line">
        <p><${Sign} name="warn">Requests alternate between this agent and${" "}
          <a href=${link({ state: "shared", tenant: agent.tenant })}>others</a>.<//>${" "}
          ${canChange && html`If they are different devices,${" "}
            ${address ? "close the service, and expose it as" : "ask the customer to call it"}${" "}
            <strong>${agent.name}-${endpoint}</strong>.`}</p>
        ${canChange && html`<button onClick=${() => marking.run("PUT")}>They are replicas</button>`}
        <${Failure} error=${marking.error} /></div>`)}
      ${isReplica && panel === "Replica" && more(html`<div class="line">
        <p>Any replica of ${endpoint} may get a request.</p>
        ${canChange && html`<button onClick=${() => marking.run("DELETE")}>They are not replicas</button>`}
        <${Failure} error=${marking.error} /></div>`)}
      ${panel === "Connect" && more(html`<${Connect} ...${{ agent, service, url, gateway }} />`)}
      ${panel === "Check" && more(html`<div role="status"><${Failure} error=${checking.error} />
        ${checking.busy && html`<${Dim}>Checking…<//>`}
        ${!checking.busy && !checking.error && diagnosis && html`<${Diagnosis} ...${diagnosis} endpoint=${endpoint} />`}</div>`)}
      ${panel === "Close" && more(html`<div class="line ask">
        <p>Close ${endpoint}? ${isServed ? effect : "This withdraws the request."}</p>
        <button class="danger" onClick=${closing.run}>Close ${endpoint}</button><button onClick=${keep}>Keep it</button>
        <${Failure} error=${closing.error} /></div>`)}
    </tbody>`;
}

// The command has the address that the operator has requested, and none of the agent's words.
export function Refusal({ agent, service: { address, expires, problem } }) {
  if (!problem.startsWith("does not allow ")) return html`<p>The agent ${problem}.</p>`;
  const target = hostAndPort(address).join(":");
  if (!agent.installed) {
    return html`<div class="line"><p>Outside the customer's targets. It opens once they restart the agent with this flag too:</p>
      <${Command} text=${command`--target ${target}`} /></div>`;
  }
  // This computer's clock may be a little behind the node's.
  const remaining = expires && Math.ceil((between(Date.now(), expires) - 60) / 3600);
  const hours = Math.min(Math.max(1, remaining), MAX_TIMED_HOURS);
  const line = expires ? command`pico service allow ${target} --for ${`${hours}h`}` : command`pico service allow ${target}`;
  return html`<div class="line">
    <p>Outside the customer's targets. It opens once they run this on ${agent.host || "the machine"}. Send it to them:</p>
    <${Command} text=${line && (agent.system.startsWith("windows") ? line : `sudo ${line}`)} /></div>`;
}

function Connect({ agent, service: { endpoint, address }, url, gateway }) {
  if (url) {
    return html`<div class="line">
      <${Command} text=${command`curl ${url}`} /><p>while this runs:</p><${Command} text=${gateway} /></div>`;
  }
  const [, port] = hostAndPort(address);
  // Only root may listen on a low port.
  let local = port;
  if (port === 22) local = 2222;
  else if (port < 1024) local = port + 8000;
  const host = port === 22 && settings.ssh && agent.hostnames[endpoint];
  const kind = /^(udp|http)/.exec(address)?.[0] ?? "tcp";
  return html`<div class="line">
    ${host && html`<${Command} text=${command`ssh -J ${settings.ssh} ${host}`} />
      <p>The first password is your token, from the file that <code>pico login</code> names. Or:</p>`}
    <${Command} text=${command`pico forward ${kind} ${local} ${fullName({ tenant: agent.tenant, name: endpoint })}`} />
    <p>Then connect your program to <code>localhost:${local}</code>.</p></div>`;
}

// What a failed check means, and what to do next.
function explain({ address, step, problem }) {
  const [host, port] = hostAndPort(address);
  if (step === "name") return `The agent's machine cannot resolve ${host}: ${problem}. Check the spelling, or use an IP address.`;
  if (problem === "connection refused") return `Nothing accepts connections on port ${port} of ${host}. Ask whether the service runs.`;
  if (step === "connection") return `The agent cannot connect to ${host}: ${problem}. The machine may be off, or behind a firewall.`;
  if (step === "tls") return `${capital(problem)}. If you trust the device, close the service, and expose it again with HTTPS options.`;
  if (step === "http") return `${capital(problem)}. The port may use another protocol; try https:// or tcp://.`;
  return `${capital(problem)}.`;
}

// What a check has found out about the agent itself.
function AgentFacts({ id, rtt_ms, clock_error = 0, warnings = [] }) {
  const times = useRef({}).current;
  const facts = [
    rtt_ms != null && `round trip is ${Math.round(rtt_ms)} ms`,
    Math.abs(clock_error) < 2 ? "clock is right" : `clock is ${duration(Math.abs(clock_error))} ${clock_error > 0 ? "ahead" : "behind"}`,
  ];
  times[id] ??= clock(Date.now());
  return html`
    <p class="dim">Checked at ${times[id]} UTC. The agent's ${facts.filter(Boolean).join(", and its ")}.</p>
    ${warnings.length > 0 && html`<details><summary class="dim">${plural(warnings.length, "recent warning")} of the agent</summary>
      ${warnings.map((each) => html`<p>${each}</p>`)}</details>`}`;
}

// The result for one service. If it is part of a check of all services, the facts about the agent stand above the table.
function Diagnosis({ endpoint, results, isPart, ...facts }) {
  const result = results.find((each) => each.endpoint === endpoint) ?? results[0];
  const has = { tls: result.address.startsWith("https"), http: result.address.startsWith("http") };
  const steps = Object.keys(STEPS).filter((step) => has[step] !== false || step === result.step);
  const last = steps.indexOf(result.step);
  const outcome = `${result.status ? ` ${result.status}` : ""} in ${result.milliseconds ?? 0} ms`;
  const step = (name, index) => {
    if (index > last) return html`<${Dim}><${Sign} name="off">${STEPS[name]}<//><//>`;
    if (index === last && result.problem) return html`<strong><${Sign} name="fail">${STEPS[name]}<//></strong>`;
    return html`<${Sign} name="ok">${STEPS[name]}${index === last && outcome}<//>`;
  };
  return html`
    <ol class="line steps">${steps.map((name, index) => html`<li>${step(name, index)}</li>`)}</ol>
    ${result.problem && html`<p>${explain(result)}
      ${result.last_worked != null && ` It last worked ${duration(result.last_worked)} ago.`}</p>`}
    ${!isPart && html`<${AgentFacts} ...${facts} />`}`;
}

function Expose({ agent, reload }) {
  const expose = useAction(async ({ endpoint, address, seconds, confirmed, ca, insecure, legacy }, form) => {
    if (agent.services.some((each) => each.endpoint === endpoint)) {
      throw new Error(`the service ${endpoint} exists; close it, or choose another name`);
    }
    const terms = {
      address: withScheme(address.trim()),
      expires_in: Number(seconds) || null,
      strict: true,
      replica: confirmed === "replica",
      ca: ca.trim(),
      insecure_skip_verify: Boolean(insecure),
      legacy_tls: Boolean(legacy),
    };
    await call("PUT", `/agents/${agent.name}/services/${encodeURIComponent(endpoint)}`, { tenant: agent.tenant }, terms);
    form.reset();
    await reload();
  });
  const customer = agent.tenant || "the customer";
  return html`
    <${Form} class="editor expose" action=${expose}>
      ${can("expose", agent.tenant) && html`<section><h3>Expose a service</h3>
        <div>
          <label>Name
            <input name="endpoint" size="12" required pattern="[A-Za-z0-9][\\w.\\-]*" title="Letters, digits and _ . -" /></label>
          <label class="grow">Address at the customer
            <input name="address" placeholder="http://… or tcp://host:port" required aria-describedby="targets" /></label>
          <label>For how long<select name="seconds">
            ${LIFETIMES.map(([text, value]) => html`<option value=${value}>${text}</option>`)}</select></label>
          <button class="main">${expose.busy ? "Exposing…" : "Expose"}</button>
        </div>
        <details><summary class="dim">HTTPS options</summary>
          <label>Certificate to trust, in PEM format<textarea name="ca" rows="2"></textarea></label>
          <label class="choice"><input type="checkbox" name="insecure" />Accept any certificate</label>
          <label class="choice"><input type="checkbox" name="legacy" />Accept the obsolete TLS of old devices</label>
        </details>
        <${FailureOrQuestion} action=${expose} agentName=${agent.name} /></section>`}
      <section id="targets"><h3>${agent.tenant || "The customer"}'s targets</h3>
        <p class="dim">Any ${agent.targets.length > 0 && "other "}address waits until ${customer} allows it.</p>
        <div><${Targets} targets=${agent.targets} ends=${agent.timed_targets} /></div></section>
    <//>`;
}
