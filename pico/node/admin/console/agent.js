// The page of an agent: its services, its clients, its usage and its activity.
import { html } from "./preact.js";
import { Activity, loadActivity } from "./activity.js";
import { call, can, get, link, query, useAction, useLoaded } from "./api.js";
import { AgentKind, AgentState, Dim, Failure, Form, Heads, InvitationState, LoadFailure, Missing, Sign } from "./parts.js";
import { agentLink, invitationLink, invitedName, useTitle } from "./parts.js";
import { Services } from "./services.js";
import { date, dayOf, fullName, labelsOf, number, plural, since, size, sum } from "./words.js";

const DAYS = Array.from({ length: 30 }, (_, index) => dayOf(Date.now() - (29 - index) * 86400000));

// The number of a customer's other agents and invitations that the page lists.
const OTHERS = 8;

async function load() {
  const agent = await get(`/agents-by-id/${encodeURIComponent(query.get("id") || "-")}`);
  const { tenant, id: agent_id } = agent;
  const months = [...new Set(DAYS.map((day) => day.slice(0, 7)))];
  const [activity, open, others, invited, ...usage] = await Promise.all([
    loadActivity(agent),
    get("/connections", { tenant, agent: agent.name, agent_id, open: true, limit: 1000 }),
    tenant && get("/agents", { tenant, limit: OTHERS + 1 }),
    tenant && get("/invitations", { tenant, open: true, limit: OTHERS }),
    ...months.map((month) => loadUsage({ tenant, agent_id, month })),
  ]);
  return { agent, activity, open: open.connections, others, invited, usage: usage.flat() };
}

async function loadUsage(wanted) {
  const { usage, next } = await get("/usage", wanted);
  return next ? [...usage, ...(await loadUsage({ ...wanted, after: next }))] : usage;
}

export function AgentPage() {
  const page = useLoaded(load, 3);
  const { agent, activity, open, others, invited, usage } = page.data ?? {};
  const isOffline = agent?.state === "offline";
  useTitle(agent ? fullName(agent) : "Agent", Boolean(isOffline || agent?.failing.length));
  if (!agent) return html`<${Missing} ...${page} />`;
  const version = agent.version && html`${agent.version} <span class="kind dim">${agent.system}</span>`;
  return html`
    <${LoadFailure} ...${page} />
    <section class="state">
      <div class="line title">
        <h1>${agent.tenant && html`<a href=${link({ tenant: agent.tenant })}>${agent.tenant}</a>/`}
          ${agent.name}<${AgentKind} agent=${agent} /></h1>
        <p><${AgentState} agent=${agent} brief /></p>
      </div>
      <${Facts} Host=${agent.host} Address=${agent.address} Version=${version} Labels=${labelsOf(agent)} />
    </section>
    ${isOffline && agent.since && !agent.ephemeral && html`
      <ul class="todo"><li><${Sign} name="fail" /><strong>Offline for ${since(agent.since)}</strong>
        <span>Ask whether ${agent.host || "its machine"} runs, and what <code>pico service status</code> says there.${" "}
          Changes apply when it returns.</span></li></ul>`}
    <${Services} agent=${agent} open=${open} recent=${activity.connections} reload=${page.reload} />
    <div class="cluster">
      <div>
        <${Connected} open=${open} />
        <${Usage} usage=${usage} />
        ${agent.tenant && html`<${Others} agent=${agent} ...${others} invitations=${invited.invitations} />`}
      </div>
      <${Activity} agent=${agent} latest=${activity} />
    </div>
    <${Details} agent=${agent} />
    ${agent.joined && can("fleet", agent.tenant, agent.endpoints, agent.ports) && html`<${Remove} agent=${agent} />`}`;
}

const Facts = (facts) => html`<dl class="totals">
  ${Object.entries(facts).map(([name, value]) => value && html`<div><dt>${name}</dt><dd>${value}</dd></div>`)}</dl>`;

const Connected = ({ open }) => html`
  <section aria-labelledby="now">
    <header><h2 id="now">Connected now</h2>${open.length > 10 && html`<${Dim}>the latest 10 of ${number(open.length)}<//>`}</header>
    ${!open.length ? html`<p class="none dim">No one.</p>` : html`<table>
      <${Heads} names=${[["Who"], ["Service"], ["From", "wide"], ["For", "n"]]} />
      <tbody>${open.slice(0, 10).map((each) => html`<tr key=${each.id}>
        <td>${each.subject || "–"}</td><td class="wrap"><strong>${each.endpoint}</strong></td>
        <td class="dim wide">${each.client}</td><td class="n">${since(each.started)}</td></tr>`)}</tbody></table>`}
  </section>`;

function Usage({ usage }) {
  const rows = usage.filter((each) => DAYS.includes(each.day));
  const bytes = DAYS.map((day) => sum(rows.filter((each) => each.day === day).map((each) => each.bytes_in + each.bytes_out)));
  const [total, peak] = [size(sum(bytes)), Math.max(...bytes)];
  const counts = ["request", "connection"]
    .map((word) => [sum(rows.map((each) => each[`${word}s`])), word])
    .map(([count, word]) => count > 0 && `, ${plural(count, word)}`);
  return html`
    <section aria-labelledby="usage">
      <header><h2 id="usage">Usage</h2><p class="dim">30 days: ${total}${counts}</p></header>
      ${peak > 0 && html`<div class="chart">
        <p class="scale" aria-hidden="true"><span>${size(peak)}</span><span>0</span></p>
        <svg class="peaks days" viewBox="0 0 420 48" preserveAspectRatio="none" role="img"
          aria-label="Traffic per day for 30 days: at most ${size(peak)}, and ${total} in total">
          <path class="rule" d="M0 6H420" />
          ${bytes.map((count, index) => html`<path d="M${7 + 14 * index} 48v${-Math.ceil((42 * count) / peak)}">
            <title>${DAYS[index]}: ${size(count)}</title></path>`)}
        </svg>
        <p class="axis" aria-hidden="true">
          ${[0, 6, 12, 18, 24].map((index) => html`<span>${date(DAYS[index], { month: "short" })}</span>`)}</p>
      </div>`}
    </section>`;
}

const Others = ({ agent: { id, tenant }, agents, next, invitations }) => html`
  <section aria-labelledby="others">
    <header><h2 id="others">${tenant}'s other agents</h2>
      ${can("fleet", tenant) && html`<a class="quiet" href=${link({ invite: 1, tenant })}>Invite another</a>`}</header>
    ${agents.length + invitations.length < 2 ? html`<p class="none dim">None.</p>` : html`<table><tbody>
      ${agents.map((each) => each.id !== id && html`<tr key=${each.id}><td><a href=${agentLink(each)}>${each.name}</a></td>
        <td class="wrap"><${AgentState} agent=${each} /></td><td class="n">${each.version}</td></tr>`)}
      ${invitations.map((each) => html`<tr key=${each.id}><td><a href=${invitationLink(each)}>${invitedName(each)}</a></td>
        <td colspan="2"><${InvitationState} invitation=${each} /></td></tr>`)}
    </tbody></table>`}
    ${next && html`<p class="pages"><a href=${link({ tenant })}>Show all</a></p>`}
  </section>`;

const Details = ({ agent, agent: { update } }) => html`
  <details class="last"><summary class="dim">Membership and tunnels</summary>
    <${Facts} Joined=${agent.joined && dayOf(agent.joined)} Dials=${agent.dials} ...${{
      "May serve": agent.endpoints.join(", "),
      "Reachable by": agent.private && "clients with a token",
      Update: update && [update.version, update.state, update.problem].filter(Boolean).join(": "),
    }} />
    <ul>${agent.tunnels.map((each) => html`<li><strong>${each.endpoint}</strong> from ${each.host} ${each.address} to${" "}
      the node ${each.node}${each.rtt_ms !== null && html`<${Dim}>, round trip ${each.rtt_ms} ms<//>`}</li>`)}</ul>
  </details>`;

function Remove({ agent }) {
  const name = fullName(agent);
  const remove = useAction(async ({ confirm }) => {
    if (confirm.trim() !== name) throw new Error(`nothing was removed, because the name is not ${name}`);
    // The name may belong to a new machine by now.
    await get(`/agents-by-id/${agent.id}`);
    const { unconfirmed } = await call("DELETE", `/agents/${agent.name}`, { tenant: agent.tenant });
    const nodes = unconfirmed.map((each) => `${each.node} (${each.reason})`).join(", ");
    if (nodes) throw new Error(`the agent was removed, but these nodes have not confirmed that yet: ${nodes}`);
    location.assign(link());
  });
  return html`
    <details class="last"><summary class="dim">Remove this agent</summary>
      <${Form} class="editor" action=${remove}>
        <p>This closes all services of ${name}, and ends their connections. The machine can only return with a new invitation.</p>
        <div><label><span>Type <strong>${name}</strong> to confirm</span><input name="confirm" required autocomplete="off" /></label>
          <button class="danger">Remove ${name}</button></div>
        <${Failure} error=${remove.error} />
      <//>
    </details>`;
}
