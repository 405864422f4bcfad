// The inspector: its state, the stream of events that changes it, and the keys.
import { html, render, useEffect, useRef, useState } from "./preact.js";
import { ask } from "./ask.js";
import { Compare } from "./compare.js";
import { Detail } from "./detail.js";
import { List, Peaks } from "./list.js";
import { Icon, isOpenSocket, mebibytes } from "./words.js";

const KEYS = [
  ["/", "search"], ["j", "next request"], ["k", "previous request"], ["r", "replay"], ["e", "edit, then replay"],
  ["c", "copy as curl"], ["d", "compare with its replay, or the one before"], ["Esc", "close"], ["?", "all keys"],
];

const state = {
  agent: null,
  entries: new Map(), // all that fit the search, by number
  first: 1,
  last: 0,
  used: 0,
  searching: true,
  connected: true,
  shown: 0, // newer requests wait
  onTop: true,
  query: "",
  endpoint: "",
  notice: "",
};
let due = false;

function changed(changes) {
  Object.assign(state, changes);
  if (due) return;
  due = true;
  queueMicrotask(() => {
    due = false;
    render(html`<${App} />`, document.body);
  });
}

// Where one is: #17 is a request, #17/19 compares it with an earlier one.
const place = () => location.hash.slice(1).split("/").map(Number);
const go = (number, other) => location.replace(`#${number || ""}${other ? `/${other}` : ""}`);

let stream;
function listen() {
  stream?.close();
  stream = null;
  if (document.hidden) return;
  const search = new URLSearchParams({ q: state.query, endpoint: state.endpoint });
  stream = new EventSource(`events?${search}`);
  stream.onopen = () => changed({ connected: true });
  stream.onerror = () => {
    changed({ connected: false });
  };
  stream.addEventListener("agent", (event) => changed({ agent: JSON.parse(event.data) }));
  stream.onmessage = (event) => receive(JSON.parse(event.data));
}

function receive({ reset, first, last, used, done, entries, others }) {
  if (reset) state.entries.clear();
  for (const entry of entries) state.entries.set(entry.number, entry);
  for (const number of others) state.entries.delete(number);
  for (let number = state.first; number < first && state.entries.size; number++) state.entries.delete(number);
  // What one reads must not move, so new requests are added only to the top of a list that is not read.
  const shown = state.onTop && !place()[0] ? last : Math.min(state.shown || last, last);
  changed({ first, last, used, shown: reset ? last : shown, searching: !done });
}

const newest = () => [...state.entries.values()].sort((one, two) => two.number - one.number);

async function copy(text, what) {
  try {
    await navigator.clipboard.writeText(typeof text === "function" ? text() : text);
    changed({ notice: `Copied ${what}` });
  } catch {
    changed({ notice: "The browser does not let this page copy" });
  }
}

function useDetail(number, version, secrets) {
  const [detail, setDetail] = useState(null);
  useEffect(() => {
    if (!number) return setDetail(null);
    let current = true;
    ask(`requests/${number}${secrets ? "?secrets" : ""}`).then(
      (found) => current && setDetail(found),
      () => current && setDetail((former) => (former?.number === number ? former : null)),
    );
    return () => (current = false);
  }, [number, version, secrets]);
  return detail?.number === number ? detail : null;
}

function Bar({ search }) {
  const endpoints = state.agent?.endpoints ?? [];
  const lost = !state.connected;
  const host = (each) => (each.url ? new URL(each.url).host : each.name);
  const name = endpoints.length === 1 ? host(endpoints[0]) : state.endpoint || "all endpoints";
  const find = (event) => {
    changed({ query: event.currentTarget.value, shown: 0, searching: true });
    clearTimeout(find.timer);
    find.timer = setTimeout(listen, 150);
  };
  const save = () => {
    const link = document.createElement("a");
    link.href = `requests?${new URLSearchParams({ q: state.query, endpoint: state.endpoint, last: 999999, as: "har" })}`;
    link.download = "requests.har";
    link.click();
  };
  return html`<header class="bar">
    <a class="mark ${lost ? "needs" : ""}" href="#"><span aria-hidden="true">p<i></i>co</span><span class="vh">Pico, ${lost ? "not connected" : "connected"}</span></a>
    <h1 class="vh">Requests to ${name}</h1>
    <label class="vh" for="endpoint">Endpoint</label>
    <select id="endpoint" value=${state.endpoint} onChange=${(event) => {
      changed({ endpoint: event.currentTarget.value, shown: 0, searching: true });
      listen();
    }}>
      ${endpoints.length !== 1 && html`<option value="">All endpoints</option>`}
      ${endpoints.map((each) => html`<option value=${endpoints.length === 1 ? "" : each.name}>${host(each)} → ${each.service.replace("http://", "")}</option>`)}
    </select>
    <form class="search" role="search" onSubmit=${(event) => event.preventDefault()}><label class="vh" for="q">Search requests</label>
      <input id="q" type="search" placeholder="Search everything, or status:5xx path:/hooks" ref=${search} value=${state.query}
        onInput=${find} autocomplete="off" spellcheck=${false} /><kbd aria-hidden="true">/</kbd></form>
    <button onClick=${save}>Export</button>
    <button onClick=${() => ask("clear", {}).then(() => go(0))}>Clear</button>
  </header>`;
}

function Empty() {
  const endpoint = state.agent?.endpoints.find((each) => each.name === state.endpoint) ?? state.agent?.endpoints[0];
  const [address, setAddress] = useState(null);
  useEffect(() => {
    setAddress(null);
    if (endpoint?.url.startsWith("http") && !endpoint.problem) ask(`address?${new URLSearchParams({ of: endpoint.name })}`).then(setAddress, () => {});
  }, [endpoint?.name, endpoint?.url, endpoint?.problem]);
  if (!endpoint) return html`<section class="first"><h2 class="waiting">Connecting to the agent</h2></section>`;
  const { url, problem, nodes, service, listens } = endpoint;
  const down = endpoint.service_problem === "connection refused" ? "nothing listens there" : endpoint.service_problem;
  const command = `curl ${url}/hooks/test --json '{"hello": "pico"}'`;
  const Hop = ({ name, fine, children }) =>
    html`<li><strong class=${fine ? "" : "warn"}><${Icon} name=${fine ? "ok" : "warn"} /> ${name}</strong> <span>${children}</span></li>`;
  return html`<section class="first" aria-labelledby="waiting" tabindex="0">
    <h2 id="waiting" class="waiting">Waiting for the first request</h2>
    ${url && html`<p class="url"><a href=${url} target="_blank" rel="noreferrer">${url}</a> <button onClick=${() => copy(url, "the address")}>Copy</button></p>`}
    <ol class="hops">
      ${address && html`<${Hop} name="Address" fine=${!address.problem}>${address.problem
        ? `${address.problem[0].toUpperCase()}${address.problem.slice(1)}. Clients may not reach your cluster.`
        : `It leads to your cluster${url.startsWith("https") ? ", and its certificate is valid" : ""}.`}<//>`}
      <${Hop} name="Tunnel" fine=${nodes.length > 0 && !problem}>${problem || `Connected to ${nodes.join(" and ")}.`}<//>
      <${Hop} name="Service" fine=${listens !== false}>${listens === false
        ? `${service}: ${down}. Start your service; this page updates by itself.`
        : `Requests go to ${service}.`}<//>
    </ol>
    ${url && html`<h3>Open the address, or send something</h3>
    <pre class="snippet"><code>${command}</code> <button class="quiet" onClick=${() => copy(command, "the command")}>Copy</button></pre>`}
    <p class="dim">Requests appear here as they come. They stay in this computer's memory, ${mebibytes(state.agent.max_memory)} MiB at
      most, and are gone when the agent stops.</p>
  </section>`;
}

function Foot({ help }) {
  const nodes = [...new Set((state.agent?.endpoints ?? []).flatMap((each) => each.nodes))];
  const link = nodes.length ? `Connected to ${nodes.join(" and ")}` : "No node is connected";
  return html`<footer class="foot">
    ${state.connected ? html`<p>${link}</p>` : html`<p class="bad">The agent has stopped. Its next run has a new link: <code>pico requests --link</code></p>`}
    <p>${mebibytes(state.used)} of ${mebibytes(state.agent?.max_memory ?? 0)} MiB in use</p>
    <p role="status">${state.notice}</p>
    <p class="keys"><span><kbd>/</kbd> search</span> <span><kbd>j</kbd> <kbd>k</kbd> move</span> <span><kbd>r</kbd> replay</span>
      ${" "}<span><kbd>e</kbd> edit</span> <span><kbd>c</kbd> copy</span> <button onClick=${help}><kbd>?</kbd> all keys</button></p>
  </footer>`;
}

const keysAreOn = () => localStorage.getItem("keys") !== "off";

function Help({ dialog }) {
  return html`<dialog ref=${dialog} class="help" aria-labelledby="help"><form method="dialog">
    <h2 id="help">Keys</h2>
    <dl>${KEYS.map(([key, text]) => html`<div><dt><kbd>${key}</kbd></dt><dd>${text}</dd></div>`)}</dl>
    <label><input type="checkbox" defaultChecked=${keysAreOn()}
      onChange=${(event) => localStorage.setItem("keys", event.currentTarget.checked ? "on" : "off")} /> Use single keys</label>
    <p>Search for words, or for <code>status:5xx</code>, <code>method:post</code>, <code>path:/hooks</code>, <code>type:json</code>,
      ${" "}<code>from:203.0.113.9</code>, <code>took:>1s</code>, <code>is:failed</code>, <code>is:refused</code>, <code>is:unsent</code>, <code>is:replay</code> and
      ${" "}<code>is:open</code>. A minus before a word leaves out the requests that match it.</p>
    <button class="main">Close</button>
  </form></dialog>`;
}

function App() {
  const [, moved] = useState();
  const [secrets, setSecrets] = useState(0);
  const [editing, setEditing] = useState(0);
  const search = useRef();
  const dialog = useRef();
  const [number, other] = place();
  const all = newest();
  const entries = all.filter((entry) => entry.number <= state.shown);
  const summary = state.entries.get(number);
  const detail = useDetail(number, summary && `${summary.took} ${summary.status} ${summary.messages} ${state.last}`, secrets === number);
  const earlier = state.entries.get(other);
  const total = state.last - state.first + 1;

  const replay = (edit) => {
    const original = earlier ?? detail;
    if (!original) return;
    changed({ notice: "Replaying …" });
    ask(`requests/${original.number}/replay?wait`, edit ?? {}).then(
      (made) => {
        changed({ notice: `Replayed ${original.number}: ${made.grpc_error || made.status || made.failure}` });
        setEditing(0);
        if (other) go(made.number, original.number);
      },
      (error) => changed({ notice: error.message }),
    );
  };
  const copyAs = (form) =>
    ask(`requests/${number}/${form}${secrets === number ? "?secrets" : ""}`).then(
      (text) => copy(text.trimEnd(), `as ${form}${text.includes("••••") ? ", without secrets" : ""}${text.startsWith("# INCOMPLETE") ? ", with an incomplete body" : ""}`),
      (error) => changed({ notice: error.message }),
    );
  const compare = () => {
    if (other) return go(number);
    const same = all.find((each) => each.number < number && each.target === detail.target && each.method === detail.method);
    if (detail.replay_of) go(number, detail.replay_of);
    else if (detail.replays.length) go(detail.replays.at(-1), number);
    else if (same) go(number, same.number);
    else changed({ notice: "There is nothing to compare with; replay it first" });
  };
  const move = (step) => {
    const at = entries.findIndex((entry) => entry.number === number);
    const next = entries[at < 0 ? 0 : at + step];
    if (next) go(next.number);
  };
  const act = {
    replay: () => replay(), send: replay, compare, copyAs,
    copy: () => copyAs("curl"),
    edit: () => setEditing(editing === number ? 0 : number),
  };
  const keys = { "/": () => search.current.focus(), j: () => move(1), k: () => move(-1), "?": () => dialog.current.showModal() };
  if (detail && detail.method !== "WS") Object.assign(keys, { r: act.replay, e: act.edit, d: act.compare });
  // A request that the rules have refused is sent only by its button, never by a stray key.
  if ([detail, earlier].some((each) => each?.rule && each.own)) delete keys.r;
  if (detail && isOpenSocket(detail)) keys.e = act.edit;
  if (detail) keys.c = act.copy;

  useEffect(() => {
    const pressed = (event) => {
      if (dialog.current.open || event.ctrlKey || event.metaKey || event.altKey) return;
      const typing = event.target.matches("input, textarea, select");
      if (event.key === "Escape") {
        if (typing) event.target.blur();
        else if (editing) setEditing(0);
        else go(other ? number : 0);
      } else if (!typing && keysAreOn() && keys[event.key]) {
        event.preventDefault();
        keys[event.key]();
      }
    };
    addEventListener("keydown", pressed);
    return () => removeEventListener("keydown", pressed);
  });
  useEffect(() => {
    const left = () => {
      moved({});
      changed({ notice: "" });
    };
    addEventListener("hashchange", left);
    document.addEventListener("visibilitychange", listen);
    return () => removeEventListener("hashchange", left);
  }, []);
  const fresh = all.length - entries.length;
  useEffect(() => {
    document.title = `${fresh ? `(${fresh}) ` : ""}Requests · Pico`;
  }, [fresh]);

  const empty = total === 0 && !state.query && !number;
  const onTop = (is) => {
    state.onTop = is;
    if (is && !place()[0]) changed({ shown: state.last });
  };
  return html`<${Bar} search=${search} />
    ${all.length > 0 ? html`<${Peaks} entries=${entries} selected=${number} />` : html`<div class="strip"></div>`}
    <main class="panes">
      ${empty
        ? html`<${Empty} />`
        : html`<${List} ...${{ entries, total, fresh, selected: number, onTop }} searching=${state.searching}
            several=${!state.endpoint && state.agent?.endpoints.length > 1}
            service=${state.agent?.endpoints[0]?.service.replace("http://", "")} showFresh=${() => changed({ shown: state.last })} />`}
      ${detail && earlier && html`<${Compare} was=${earlier} now=${detail} secrets=${secrets === number} act=${act} />`}
      ${detail && !earlier && html`<${Detail} entry=${detail} find=${(each) => state.entries.get(each)}
        secrets=${secrets === number} reveal=${() => setSecrets(secrets === number ? 0 : number)} editing=${editing === number} act=${act} copy=${copy} />`}
    </main>
    <${Foot} help=${() => dialog.current.showModal()} />
    <${Help} dialog=${dialog} />`;
}

changed({});
listen();
