// All about the selected request: result, both sides, messages, access rules.
import { html, useEffect, useRef, useState } from "./preact.js";
import { Body, Json, Text, parse } from "./body.js";
import { Icon, clock, duration, isOpenSocket, origin, plural, result, size } from "./words.js";
import { ask } from "./ask.js";

const FORMS = ["httpx", "pytest", "har", "json"];

function Fact({ name, children }) {
  return html`<div><dt>${name}</dt><dd>${children}</dd></div>`;
}

function Headers({ title, headers, reveal }) {
  return html`<details class="headers" open>
    <summary><h4>${title}</h4> <small>${headers.length}</small></summary>
    <table><tbody>${headers.map(
      ([name, value, hidden]) => html`<tr><th scope="row">${name}</th><td>${value}${hidden && reveal && html`${" "}<button
        class="quiet" aria-label="Show ${name}" onClick=${reveal}>Show</button>`}</td></tr>`,
    )}</tbody></table>
  </details>`;
}

function Side({ title, which, entry, part, secrets, reveal, copy, own }) {
  const id = `${which}-title`;
  const about = [own && "from Pico", part.size ? part.type.split(";")[0] : "no body", part.size > 0 && size(part.size)];
  return html`<section aria-labelledby=${id}>
    <header>
      <h3 id=${id}>${title}</h3> <small>${about.filter(Boolean).join(", ")}</small>
    </header>
    <${Body} ...${{ number: entry.number, which, part, secrets, reveal, copy, version: entry.took }}
      failed=${which === "response" && entry.status >= 400} />
    <${Headers} title="Headers" headers=${part.headers} reveal=${secrets ? null : reveal} />
    ${part.trailers.length > 0 && html`<${Headers} title="Trailers" headers=${part.trailers} reveal=${secrets ? null : reveal} />`}
  </section>`;
}

function Title({ entry }) {
  return html`<a class="back" href="#"><${Icon} name="back" /> All requests</a>
    <h2 id="title"><span>${entry.method}</span> ${entry.target}</h2>`;
}

function Result({ entry }) {
  const [look, icon] = result(entry);
  if (entry.rule && entry.own)
    return html`<p class="result"><strong class="warn"><${Icon} name="refuse" /> ${entry.status} refused by
      ${" "}${origin(entry.rule).filter(Boolean).join(" of ")}</strong></p>`;
  if (entry.took == null)
    return html`<p class="result"><strong>${entry.messages ? "Open" : "Waiting for the service"}</strong> since ${clock(entry.at)}</p>`;
  const status = entry.grpc_error ? `gRPC ${entry.grpc_error}` : `${entry.status} ${entry.reason}`;
  const why = entry.failure && `, ${entry.failure}`;
  return html`<p class="result"><strong class=${look}><${Icon} name=${icon} /> ${status}</strong>
    ${" "}${entry.messages ? "after" : "in"} ${duration(entry.took)}${why}</p>`;
}

function Facts({ entry, find }) {
  const [up, down] = entry.messages ?? [0, 0];
  return html`<dl class="facts">
    <${Fact} name=${entry.messages ? "Opened" : "Received"}>${clock(entry.at, 4)}<//>
    ${entry.client && html`<${Fact} name="From">${entry.client}<//>`}
    ${entry.route && html`<${Fact} name="Route">${entry.route}<//>`}
    ${entry.replay_of > 0 && html`<${Fact} name=${entry.edited ? "Edited replay of" : "Replay of"}><a href="#${entry.replay_of}">${entry.replay_of}</a><//>`}
    ${entry.access && html`<${Fact} name="Access"><${Icon} name="ok" /> ${origin(entry.access).filter(Boolean).join(" of ")}<//>`}
    ${!entry.seen && html`<${Fact} name="Service">has not seen this request<//>`}
    ${entry.method === "WS" && entry.messages && html`<${Fact} name="From the client"><${Icon} name="up" /> ${plural(up, "message")}<//>`}
    ${entry.messages && html`<${Fact} name="From the service"><${Icon} name="down" /> ${plural(down, entry.method === "WS" ? "message" : "event")},
      ${" "}${size(entry.size)}<//>`}
    ${entry.replays.length > 0 && html`<${Fact} name="Replayed">${entry.replays.slice(-3).map((number, place) => {
      const replay = find(number);
      const done = replay?.took != null ? `: ${replay.grpc_error || replay.status || replay.failure} in ${duration(replay.took)}` : "";
      return html`${place > 0 && ", "}<a href="#${number}">${number}</a>${done}`;
    })}<//>`}
  </dl>`;
}

function Rules({ number, copy }) {
  const [{ rules, advice, line, needed, problem }, setFound] = useState({ rules: [] });
  useEffect(() => void ask(`requests/${number}/rules`).then(setFound, () => {}), [number]);
  const words = { allow: "matches: allowed", deny: "matches: refused", ask: `matches: needs ${needed}`, ambiguous: "the path is ambiguous" };
  return html`<section class="rules" aria-labelledby="rules"><header><h3 id="rules">Access rules</h3> <small>the first match decides</small></header>
    <table><thead><tr><th scope="col">Line</th><th scope="col">Rule</th><th scope="col">This request</th></tr></thead>
    <tbody>${rules.map(({ origin: place, rule, result, verdict }) => html`<tr class=${verdict && "hit"}>
      <td class="dim">${origin(place)[0].replace("line ", "")}</td><td><code>${rule}</code></td>
      <td class=${verdict ? "warn" : "dim"}>${verdict ? html`<strong><${Icon} name="refuse" /> ${words[verdict]}</strong>` : result}</td>
    </tr>`)}</tbody></table>
    ${problem && html`<p>Signature: ${problem}. A replay does not get a new signature.</p>`}
    ${line && html`<p>${advice}</p>
    <pre class="snippet"><code>${line}</code> <button class="quiet" aria-label="Copy the rule" onClick=${() => copy(line, "the rule")}>Copy</button></pre>`}
  </section>`;
}

const SHOWN = 300;

// The messages of a WebSocket or an event stream, as they come.
function Messages({ entry, secrets, copy }) {
  const [messages, setMessages] = useState([]);
  const [chosen, choose] = useState(0);
  const [most, setMost] = useState(SHOWN);
  const count = entry.messages[0] + entry.messages[1];
  useEffect(() => {
    const known = messages.at(-1)?.number ?? 0;
    if (count > known)
      ask(`requests/${entry.number}/messages?after=${known}${secrets ? "&secrets" : ""}`).then(
        (more) => setMessages((former) => [...former.filter((each) => each.number <= known), ...more]),
        () => {},
      );
  }, [count, entry.number]);
  const selected = messages.find((each) => each.number === chosen) ?? messages.at(-1);
  const who = (each) => {
    if (each.own) return "you";
    return each.from_client ? "client" : "service";
  };
  const value = selected?.text != null ? parse(selected.text.replace(/^.*?^data: ?/ms, "")) : undefined;
  const missing = messages.length ? messages[0].number - 1 : 0;
  return html`<div class="pair">
    <section aria-labelledby="messages">
      <header><h3 id="messages">${entry.type === "events" ? "Events" : "Messages"}</h3> <small>newest first</small></header>
      <table class="frames">
        <thead class="vh"><tr><th scope="col">After</th><th scope="col">From</th><th scope="col">Message</th><th scope="col">Size</th></tr></thead>
        <tbody>${messages.slice(-most).reverse().map((each) => html`<tr key=${each.number} class=${each === selected ? "hit" : ""}>
          <td class="n dim">${each.after.toFixed(1)} s</td>
          <td><${Icon} name=${each.from_client ? "up" : "down"} /> ${who(each)}</td>
          <td class="cut"><button class="row" aria-pressed=${each === selected} onClick=${() => choose(each.number)}>${each.text?.slice(0, 300) || each.kind}</button></td>
          <td class="n dim">${size(each.size)}</td></tr>`)}</tbody>
      </table>
      ${messages.length > most && html`<button class="quiet" onClick=${() => setMost(most + 1000)}>${messages.length - most} older ones</button>`}
      ${missing > 0 && html`<p class="dim">The first ${plural(missing, "message")} had to make room for these.</p>`}
    </section>
    <section aria-labelledby="message">${selected && html`<header><h3 id="message">Message ${selected.number}</h3>
        <small>${selected.kind}, ${size(selected.size)}, from ${selected.own ? `you to the ${selected.from_client ? "service" : "client"}` : `the ${who(selected)}`}</small>
        ${selected.text != null && html`<button class="quiet" onClick=${() => copy(() => selected.text, "the message")}>Copy</button>`}</header>
      ${value !== null && typeof value === "object"
        ? html`<${Json} key=${selected.number} value=${value} />`
        : html`<${Text} text=${selected.text ?? "no text"} />`}
      ${selected.cut && html`<p class="warn">Incomplete: only the beginning was kept; set inspect.max_body</p>`}`}</section>
  </div>`;
}

// Adds a message to an open WebSocket.
function Composer({ entry, cancel }) {
  const [notice, setNotice] = useState("");
  const field = useRef();
  useEffect(() => field.current.focus(), []);
  const submit = (event) => {
    event.preventDefault();
    const { text, to } = Object.fromEntries(new FormData(event.currentTarget));
    ask(`requests/${entry.number}/message`, { text, to }).then(
      () => setNotice(`Sent to the ${to}`),
      (error) => setNotice(error.message),
    );
  };
  const keys = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) event.currentTarget.requestSubmit();
    if (event.key === "Escape") cancel();
  };
  return html`<form class="editor" onSubmit=${submit} onKeyDown=${keys}>
    <label>Message <textarea name="text" rows="4" spellcheck=${false} ref=${field}></textarea></label>
    <div><select name="to" aria-label="Receiver"><option value="service">to the service</option><option value="client">to the client</option></select>
      <button class="main">Send</button><button type="button" onClick=${cancel}>Close</button>
      <small role="status">${notice || "Ctrl+Enter sends it."}</small></div>
  </form>`;
}

// A request as a form. What is still masked is sent as it was.
function Editor({ entry, secrets, send, cancel }) {
  const [body, setBody] = useState(null);
  useEffect(() => void ask(`requests/${entry.number}/request/json${secrets ? "?secrets" : ""}`).then(
    // A text area has only LF. The agent restores the line endings of an edited body.
    ({ text, encoding, note }) => setBody(encoding || note ? undefined : text.replace(/\r\n?/g, "\n")),
    () => setBody(undefined),
  ), [entry.number]);
  if (body === null) return null;
  const submit = (event) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    const lines = form.get("headers").split("\n").filter((line) => line.trim());
    const headers = lines.map((line) => [line.slice(0, line.indexOf(":")), line.slice(line.indexOf(":") + 1).trim()]);
    const changed = form.get("body")?.replaceAll("\r\n", "\n");
    send({
      method: form.get("method"),
      target: form.get("target"),
      headers,
      ...(changed !== undefined && changed !== body ? { body: changed } : {}),
    });
  };
  const keys = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) event.currentTarget.requestSubmit();
    if (event.key === "Escape") cancel();
  };
  const focusOnce = (field) => {
    if (!field || field.dataset.ready) return;
    field.dataset.ready = "1";
    field.focus();
  };
  const headers = entry.request.headers.filter(([name]) => name !== "content-length");
  return html`<form class="editor" onSubmit=${submit} onKeyDown=${keys}>
    <div><label>Method <input name="method" value=${entry.method} size="8" required /></label>
      <label class="grow">Path <input name="target" value=${entry.target} required ref=${focusOnce} /></label></div>
    <label>Headers <textarea name="headers" rows=${headers.length + 1} spellcheck=${false}>${headers.map(([name, value]) => `${name}: ${value}`).join("\n")}</textarea></label>
    ${body !== undefined && html`<label>Body <textarea name="body" rows="12" spellcheck=${false}>${body}</textarea></label>`}
    ${body === undefined && html`<p class="dim">The body is binary or incomplete, so it cannot be edited.</p>`}
    <div><button class="main">${entry.rule && entry.own ? "Send to the service anyway" : "Replay"}</button><button type="button" onClick=${cancel}>Cancel</button>
      <small>Ctrl+Enter sends it. What is masked is sent as it was.</small></div>
  </form>`;
}

export function Detail({ entry, find, secrets, reveal, editing, act, copy }) {
  const refused = entry.rule && entry.own;
  const upgraded = entry.method === "WS";
  const open = isOpenSocket(entry);
  return html`<article class="detail" aria-labelledby="title" tabindex="0" key=${entry.number}>
    <header>
      <${Title} entry=${entry} /><${Result} entry=${entry} />
      <div class="acts">
        ${!upgraded && html`<button class=${refused ? "" : "main"} onClick=${act.replay}>${refused ? "Send to the service anyway" : html`Replay <kbd>r</kbd>`}</button>
          <button onClick=${act.edit} aria-pressed=${editing}>Edit <kbd>e</kbd></button>`}
        ${open && html`<button class=${editing ? "" : "main"} onClick=${act.edit} aria-pressed=${editing}>Send a message <kbd>e</kbd></button>`}
        <span class="joined"><button onClick=${act.copy}>Copy as curl <kbd>c</kbd></button><select aria-label="Copy as something else"
          onChange=${(event) => {
            act.copyAs(event.currentTarget.value);
            event.currentTarget.value = "";
          }}>
          <option value="" hidden></option>${FORMS.map((form) => html`<option value=${form}>${form}</option>`)}</select></span>
        ${!upgraded && !refused && html`<button onClick=${act.compare}>Compare <kbd>d</kbd></button>`}
        <button aria-pressed=${secrets} onClick=${reveal}>Show secrets</button>
      </div>
      <${Facts} entry=${entry} find=${find} />
    </header>
    ${editing && open && html`<${Composer} entry=${entry} cancel=${act.edit} />`}
    ${editing && !upgraded && html`<${Editor} entry=${entry} secrets=${secrets} send=${act.send} cancel=${act.edit} />`}
    ${refused && html`<${Rules} number=${entry.number} copy=${copy} />`}
    ${entry.messages && html`<${Messages} key=${secrets} ...${{ entry, secrets, copy }} />`}
    <div class="pair">
      <${Side} title="Request" which="request" part=${entry.request} ...${{ entry, secrets, reveal, copy }} />
      ${entry.response
        ? html`<${Side} title="Response" which="response" part=${entry.response} own=${entry.own} ...${{ entry, secrets, reveal, copy }} />`
        : html`<section aria-labelledby="none"><header><h3 id="none">Response</h3> <small>none yet</small></header></section>`}
    </div>
  </article>`;
}
