// The parts that several pages have.
import { html, useEffect, useLayoutEffect, useRef, useState } from "./preact.js";
import { Icon } from "./icons.js";
import { link, mount } from "./api.js";
import { areOrIs, capital, number, since, until } from "./words.js";

const COLORS = { fail: "bad", warn: "warn", refuse: "warn" };

// A state in words, with its sign.
export const Sign = ({ name, children }) => html`<span class=${COLORS[name]}><${Icon} name=${name} /> ${children}</span>`;

export const Dim = ({ children }) => html`<span class="dim">${children}</span>`;

export const Heads = ({ names }) =>
  html`<thead><tr>${names.map(([name, kind]) => html`<th scope="col" class=${kind}>${name}</th>`)}</tr></thead>`;

export const Targets = ({ targets, ends = {} }) =>
  targets.map((each) => html`<span class="target"><code>${each}</code>
    ${Object.hasOwn(ends, each) && html` <${Dim}>ends in ${until(ends[each])}<//>`}</span> `);

// Signing in leaves the page, so it waits for a click. The page may show a line that cannot be shown again.
export const Failure = ({ error, prefix = "", ...rest }) =>
  error &&
  html`<p role="alert" ...${rest}><${Sign} name="fail">${capital(prefix + error.message)}<//>
    ${error.status === 401 && html` <a href=${mount.signIn || location.href}>Sign in again</a>`}</p>`;

export const LoadFailure = ({ data, error }) =>
  html`<${Failure} class="outage" error=${error} prefix=${data ? "this page is out of date: " : ""} />`;

export const Missing = ({ error }) =>
  error
    ? html`<section class="state"><h1>Nothing to show</h1><a href=${link()}>Go to the list of agents</a></section><${LoadFailure} error=${error} />`
    : html`<p class="none dim">Loading…</p>`;

export function useTitle(title, needsAttention = false) {
  useEffect(() => {
    document.title = `${title} · Pico`;
    document.querySelector(".mark").classList.toggle("needs", needsAttention);
  }, [title, needsAttention]);
}

// A button that copies the element with a text. Without HTTPS there is no navigator.clipboard, so it uses the selection.
export function Copy({ find, children, ...rest }) {
  const [result, setResult] = useState("");
  function copy(event) {
    getSelection().selectAllChildren(find(event.currentTarget));
    setResult(document.execCommand("copy") ? "Copied" : "Selected");
    setTimeout(setResult, 2000, "");
  }
  return html`<button type="button" aria-live="polite" onClick=${copy} ...${rest}>${result || children}</button>`;
}

export const Command = ({ text }) =>
  text
    ? html`<p class="snippet copy"><code>${text}</code>
        <${Copy} class="quiet" find=${(button) => button.previousElementSibling}>Copy<//></p>`
    : html`<p class="dim">(no command, because a name has characters that shells treat differently)</p>`;

// A form whose action gets the values of its fields.
export function Form({ action, children, ...rest }) {
  function submit(event) {
    event.preventDefault();
    action.run(Object.fromEntries(new FormData(event.target)), event.target);
  }
  return html`<form onSubmit=${submit} aria-busy=${action.busy} ...${rest}>${children}</form>`;
}

// The failure of a form, or its question about a name that could lead to two places. An answer changes a field or sets
// a hidden one, and submits the form again.
export function FailureOrQuestion({ action, agentName }) {
  const { error: kind, detail, name } = action.error?.answer ?? {};
  const field = { "name is shared": "endpoint", "similar tenant": "tenant" }[kind];
  const confirmed = useRef();
  // An answer must not apply to values that were typed after the question.
  useLayoutEffect(() => {
    const { form } = confirmed.current;
    if (field) form.addEventListener("input", action.reset);
    return () => form.removeEventListener("input", action.reset);
  });
  function dismiss() {
    const input = confirmed.current.form.elements[field];
    input.focus();
    action.reset();
    return input;
  }
  function rename(value) {
    const input = dismiss();
    input.value = value;
    input.dispatchEvent(new Event("input"));
    input.form.requestSubmit();
  }
  function confirm(value) {
    confirmed.current.value = value;
    dismiss().form.requestSubmit();
    confirmed.current.value = "";
  }
  const button = (text, onClick, style) => html`<button type="button" class=${style} onClick=${onClick}>${text}</button>`;
  const separate = `${agentName}-${name}`;
  const choices = {
    endpoint: [button(`Call it ${separate}`, () => rename(separate), "main"), button("They are replicas", () => confirm("replica"))],
    tenant: [button(`Use ${name}`, () => rename(name), "main"), button("Add another customer", () => confirm("tenant"))],
  }[field];
  // The first word can be a tenant's name, whose case matters.
  const text = detail?.split("; use a name")[0].replace(/^the /, "The ");
  return html`<input type="hidden" name="confirmed" ref=${confirmed} />
    ${choices
      ? html`<div class="question" role="alert"><p><${Sign} name="warn">${text}.<//></p>
          <p class="line">${choices}${button("Cancel", dismiss)}</p></div>`
      : html`<${Failure} error=${action.error} />`}`;
}

export const agentLink = (agent) => link({ id: agent.id });
export const invitationLink = ({ id }) => link({ invitation: id });

export const invitedName = ({ name, uses }) => (name && uses === 1 ? name : `${name || "HOST"}-*`);

export function AgentState({ agent, brief }) {
  if (!agent.since) return html`<${Sign} name=${agent.ephemeral ? "off" : "fail"}>offline, never connected<//>`;
  if (agent.state === "offline") {
    return html`<${Sign} name=${agent.ephemeral ? "off" : "fail"}>offline for ${since(agent.since)}<//>`;
  }
  const problems = [
    agent.joined && agent.machines > 1 && `connected from ${agent.machines} machines`,
    !brief && agent.failing.length && `${areOrIs(agent.failing)} down`,
    !brief && agent.refused.length && `${areOrIs(agent.refused)} not allowed yet`,
    !brief && agent.shared.length && `${areOrIs(agent.shared)} shared with another agent`,
  ].filter(Boolean);
  const sign = agent.failing.length || agent.shared.length || agent.machines > 1 ? "warn" : "refuse";
  const hidden = agent.hidden && html`<${Dim}>, ${brief ? "some services are hidden from you" : "partly hidden from you"}<//>`;
  if (problems.length) return html`<${Sign} name=${sign}>${problems.join(", ")}${hidden}<//>`;
  return html`<${Sign} name="ok">online${hidden || html` <${Dim}>for ${since(agent.since)}<//>`}<//>`;
}

export const AgentKind = ({ agent }) =>
  (!agent.joined || agent.ephemeral) && html` <small class="kind">(${agent.joined ? "ephemeral" : "not joined"})</small>`;

export function InvitationState({ invitation: { uses, used, created, expires } }) {
  const text = uses > 1 ? `${number(used)} of ${number(uses)} have joined` : `invited ${since(created)} ago`;
  const isSoon = new Date(expires) - Date.now() < 86400000;
  return html`<${Sign} name="off">${text}<span class="wide ${isSoon ? "warn" : "dim"}">, ends in ${until(expires)}</span><//>`;
}
