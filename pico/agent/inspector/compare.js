// Two responses side by side.
import { html, useEffect, useState } from "./preact.js";
import { Icon, clock, duration, plural } from "./words.js";
import { ask } from "./ask.js";

const SIGNS = { same: ["", ""], noise: ["~", "~"], change: ["−", "+"], removed: ["−", ""], added: ["", "+"] };

function Cell({ line, changed }) {
  if (!line) return html`<td></td>`;
  const [before, middle, after] = line;
  return html`<td>${before}${middle && (changed === "was" ? html`<del>${middle}</del>` : html`<ins>${middle}</ins>`)}${after}</td>`;
}

function Row({ row }) {
  const [minus, plus] = SIGNS[row.kind];
  const look = { noise: "noise", same: "" }[row.kind] ?? "change";
  return html`<tr class=${look}>
    <td class="n">${row.was_number || ""} ${minus}</td><${Cell} line=${row.was} changed="was" />
    <td class="n">${row.now_number || ""} ${plus}</td><${Cell} line=${row.now} changed="now" />
  </tr>`;
}

function describeChange({ was, now }) {
  if (was && now) return `was ${was}, now ${now}`;
  return now ? `is new: ${now}` : `is gone: ${was}`;
}

function Summary({ found }) {
  const [first, ...others] = found.differences;
  if (!first && found.incomplete) return html`<strong class="warn"><${Icon} name="warn" /> No difference in the part that was compared</strong>`;
  if (!first) return html`<strong><${Icon} name="ok" /> The same</strong>${found.noise > 0 && " except for what is ignored"}`;
  const change = describeChange(first);
  return html`<strong>${plural(found.differences.length, "difference")}:</strong> <code>${first.where}</code> ${change}${others.length > 0 &&
  `, and in ${others.slice(0, 3).map((each) => each.where).join(", ")}${others.length > 3 ? " …" : ""}`}`;
}

export function Compare({ was, now, secrets, act }) {
  const [found, setFound] = useState(null);
  const [problem, setProblem] = useState("");
  const [quiet, setQuiet] = useState(true);
  useEffect(() => {
    if (now.took != null)
      ask(`requests/${was.number}/compare/${now.number}${secrets ? "?secrets" : ""}`).then(setFound, (error) => setProblem(error.message));
  }, [was.number, now.number, now.took, secrets]);
  const replay = now.replay_of === was.number;
  const headers = found?.differences.filter((each) => each.where.startsWith("header ")) ?? [];
  return html`<article class="detail" aria-labelledby="title" tabindex="0">
    <header>
      <a class="back" href="#"><${Icon} name="back" /> All requests</a>
      <h2 id="title"><span>${now.method}</span> ${now.target}</h2>
      <p class="result">${found ? html`<${Summary} found=${found} />` : problem || "Comparing …"}</p>
      <div class="acts">
        <button class="main" onClick=${act.replay}>Replay again <kbd>r</kbd></button>
        <button aria-pressed=${quiet} onClick=${() => setQuiet(!quiet)}>Hide times and ids</button>
        <button onClick=${() => act.copyAs("pytest")}>Copy as pytest</button>
      </div>
      <dl class="facts">
        <div><dt>Status</dt><dd>${was.status === now.status && was.grpc_error === now.grpc_error ? `same, ${now.grpc_error || now.status}` : `${now.grpc_error || now.status}, was ${was.grpc_error || was.status}`}</dd></div>
        <div><dt>Took</dt><dd>${duration(now.took)}, was ${duration(was.took)}</dd></div>
        <div><dt>Headers</dt><dd>${headers.length ? headers.map((each) => each.where.slice(7)).join(", ") : "same"}</dd></div>
        ${found?.noise > 0 && html`<div><dt>Ignored as times, ids or secrets</dt><dd>${found.ignored.slice(0, 8).map((each) => each.where).join(", ")}${
          found.noise > 8 && ` and ${found.noise - 8} more`}</dd></div>`}
        ${found?.incomplete && html`<div><dt>Incomplete</dt><dd class="warn">${found.incomplete}</dd></div>`}
        ${found?.omitted > 0 && html`<div><dt>Not shown</dt><dd>${plural(found.omitted, "line")}</dd></div>`}
      </dl>
    </header>
    ${found && html`<table class="diff">
      <caption class="vh">Bodies of both responses, line by line</caption>
      <colgroup><col class="no" /><col /><col class="no" /><col /></colgroup>
      <thead><tr>
        <th scope="col" colspan="2">${replay ? "Original" : "Earlier"}: <a href="#${was.number}">${was.number}</a>, ${clock(was.at)}</th>
        <th scope="col" colspan="2">${replay ? "Replay" : "Later"}: <a href="#${now.number}">${now.number}</a>, ${clock(now.at)}</th>
      </tr></thead>
      <tbody>${found.rows.map((row) => html`<${Row} row=${!quiet && row.kind === "noise" ? { ...row, kind: "change" } : row} />`)}</tbody>
    </table>
    ${found.rows.length === 0 && html`<p class="none dim">The bodies are no text, or empty.</p>`}`}
  </article>`;
}
