// The list of agents: counts that filter, the rollout, and the agents with problems first.
import { html, useRef } from "./preact.js";
import { Icon } from "./icons.js";
import { call, can, get, grantsWith, link, mount, query, useAction, useLoaded } from "./api.js";
import { AgentKind, AgentState, Dim, Failure, Heads, InvitationState, LoadFailure, Missing, Sign } from "./parts.js";
import { agentLink, invitationLink, invitedName, useTitle } from "./parts.js";
import { capital, fullName, labelsOf, number, plural, sum } from "./words.js";

// The state, the title, the sign and the color of each count.
const FILTERS = [
  ["offline", "Offline", "fail", "bad"],
  ["failing", "Failing", "warn", "warn"],
  ["refused", "Waiting for the customer", "refuse", "warn"],
  ["shared", "Sharing a name", "warn", "warn"],
  ["updating", "Updating", "again"],
  ["invited", "Invited", "off"],
];
const COLUMNS = [["Customer/agent"], ["State"], ...["Services", "Version", "Address", "Labels"].map((each) => [each, "wide"])];
const IN_PROGRESS = ["requested", "waiting", "downloading", "on trial", "applied"];
const FAILED = ["failed", "lost", "refused"];
const SHOWN_INVITATIONS = 10;
const UPDATE_WORDS = { applied: "settling", unable: "cannot update" };

const [search, state, tenant, after] = ["q", "state", "tenant", "after"].map((name) => query.get(name)?.trim() ?? "");
const isStart = !(search || state || after);

async function load() {
  const limit = isStart ? SHOWN_INVITATIONS : 100;
  const hasInvitations = state === "invited" || (!state && !after);
  const [summary, agents, invitations, rollouts] = await Promise.all([
    // A search reads all agents, as the counts do, so both would take twice as long.
    !search && get("/summary", { tenant }),
    state !== "invited" && get("/agents", { tenant, search, state, after, healthy: isStart }),
    hasInvitations && get("/invitations", { tenant, search, after, limit, open: true }),
    !search && get("/rollouts", { tenant, limit: 10 }),
  ]);
  const next = (agents || invitations).next;
  return { summary, agents: agents.agents ?? [], invitations: invitations.invitations ?? [], next, rollouts: rollouts.rollouts ?? [] };
}

export function ListPage() {
  const page = useLoaded(load, 5);
  const { summary, rollouts } = page.data ?? {};
  useTitle("Agents", summary?.attention > 0);
  // Rows do not move while someone points at them.
  const shown = useRef();
  if (!document.querySelector(".roster:is(:hover, :focus-within)")) shown.current = page.data;
  if (!page.data) return html`<${Missing} ...${page} />`;
  const invite = (text) => grantsWith("fleet").length > 0 && html`<a class="main" href=${link({ invite: 1, tenant })}>${text}</a>`;
  if (isStart && !summary.agents && !summary.invited && !tenant) {
    return html`<${LoadFailure} ...${page} /><section class="first"><h1>No agents yet</h1>
      <p>An agent runs in a customer's network, and connects from there to ${mount.title || "the nodes"}. The customer${" "}
        installs it by pasting one command.</p>
      <p>${invite("Invite the first agent") || html`Invite one with <code>pico fleet invite</code>.`}</p></section>`;
  }
  const { attention } = summary;
  const needs = attention ? `${plural(attention, "agent")} need${attention > 1 ? "" : "s"}` : "No agent needs";
  return html`
    <${LoadFailure} ...${page} />
    <section class="state">
      <h1 aria-live="polite">
        ${search ? `Agents that match “${search}”` : html`<${Sign} name=${attention ? "fail" : "ok"} />${needs} attention`}
      </h1>
      <div class="line">
        <form class="search" role="search" action=${mount.path}>
          <label class="vh" for="q">Search agents</label>
          <input id="q" name="q" type="search" placeholder="Name, host, address or label" defaultValue=${search} /><kbd>/</kbd>
        </form>
        ${invite("Invite")}
      </div>
    </section>
    ${summary && html`<${Counts} summary=${summary} />`}
    ${rollouts.map((each) => html`<${Rollout} key=${each.id} rollout=${each} reload=${page.reload} />`)}
    <${Roster} ...${shown.current} />`;
}

const Counts = ({ summary }) => html`
  <nav class="counts" aria-label="Filters">
    <a href=${link({ tenant })} aria-current=${!state}><strong>${number(summary.agents)}</strong> Agents
      ${summary.tenants > 0 && html`<span class="wide"> of ${tenant || plural(summary.tenants, "customer")}</span>`}</a>
    ${FILTERS.filter(([name]) => name !== "shared" || summary.shared || state === name).map(([name, title, sign, color]) => html`
      <a href=${link({ state: name, tenant })} aria-current=${state === name}>
        <strong class=${summary[name] ? color : null}>${number(summary[name])}</strong> <${Icon} name=${sign} /> ${title}</a>`)}
  </nav>`;

function Rollout({ rollout, reload }) {
  const isRunning = rollout.state === "running";
  const steer = useAction(() => call("POST", `/rollouts/${rollout.id}/${isRunning ? "pause" : "resume"}`).then(reload));
  const count = (...states) => sum(states.map((each) => rollout.agents[each] ?? 0));
  const [total, done, busy] = [sum(Object.values(rollout.agents)), count("updated"), count(...IN_PROGRESS)];
  const [failed, unable] = [count(...FAILED), count("unable")];
  if (rollout.state === "undone" || done + unable === total) return null;
  const percent = (agents) => `${(100 * agents) / total}%`;
  const others = [[busy, "in progress"], [count("offline"), "offline"], [unable, "cannot update"]].filter(([agents]) => agents);
  return html`
    <section class="line rollout" aria-label="Rollout">
      <strong>${rollout.back ? "Going back from" : "Updating to"} ${rollout.version}${rollout.tenant && ` for ${rollout.tenant}`}</strong>
      <svg class="span" aria-hidden="true">
        <line class="rule" x2="100%" y1="5" y2="5" /><line x2=${percent(done)} y1="5" y2="5" />
        <line class="now" x1=${percent(done)} x2=${percent(done + busy)} y1="5" y2="5" />
      </svg>
      <p><strong>${number(done)}</strong> of ${number(total)}
        <span class="dim wide">${others.map(([agents, text]) => `, ${number(agents)} ${text}`)}</span></p>
      ${failed > 0 && html`<${Sign} name="fail"><a class="bad" href=${link({ state: "updating" })}>${number(failed)} failed</a><//>`}
      ${!isRunning && html`<${Sign} name="warn">${[capital(rollout.state), rollout.reason].filter(Boolean).join(": ")}<//>`}
      ${(rollout.tenant ? can("update", rollout.tenant) : grantsWith("update").some((grant) => !grant.tenants)) &&
      html`<button class="quiet" onClick=${steer.run}>${isRunning ? "Pause" : "Resume"}</button>`}
      <${Failure} error=${steer.error} />
    </section>`;
}

function Roster({ summary, agents, invitations, next }) {
  const problems = isStart ? summary.problems : [];
  const all = (name, text = "") => html`<a href=${link({ state: name, tenant })}>Show all ${number(summary[name])}${text}</a>`;
  const Group = ({ title, count, more }) =>
    isStart && html`<tr class="group"><th scope="rowgroup">${title} <${Dim}>${number(count)}<//></th><td>${more}</td>
      <td class="wide" colspan="4"></td></tr>`;
  const rows = (listed) => listed.map((agent) => html`<${AgentRow} key=${agent.id} agent=${agent} />`);
  const hidden = isStart ? summary.attention - problems.length : 0;
  const kinds = FILTERS.slice(0, 4).filter(([name]) => summary[name] > 0);
  const hasOverlap = sum(kinds.map(([name]) => summary[name])) > summary.attention;
  return html`
    <table class="roster">
      <caption class="vh">Agents, problems first</caption>
      <${Heads} names=${COLUMNS} />
      ${problems.length > 0 && html`<tbody key="problems">
        ${Group({ title: "Need attention", count: summary.attention, more: hasOverlap && html`<${Dim}>some for several reasons<//>` })}
        ${rows(problems)}
        ${hidden > 0 && html`<tr><td class="dim">and ${number(hidden)} more</td>
          <td>${kinds.map(([name, title]) => html`<p>${all(name, ` ${title.toLowerCase()}`)}</p>`)}</td>
          <td class="wide" colspan="4"></td></tr>`}</tbody>`}
      ${invitations.length > 0 && html`<tbody key="invitations">
        ${Group({ title: "Open invitations", count: summary.invited, more: summary.invited > SHOWN_INVITATIONS && all("invited") })}
        ${invitations.map((each) => html`<${InvitationRow} key=${each.id} invitation=${each} />`)}</tbody>`}
      ${agents.length > 0 && html`<tbody key="agents">
        ${Group({ title: problems.length ? "All other agents" : "All agents", count: summary.agents - summary.attention })}
        ${rows(agents)}</tbody>`}
    </table>
    <nav class="pages" aria-label="Pages of agents">
      <span>${problems.length + invitations.length + agents.length ? "Sorted by customer" : "Nothing matches"}</span>
      ${(!isStart || tenant) && html`<a href=${link()}>Show all</a>`}
      ${next && html`<a href=${link({ q: search, state, tenant, after: next })}>Next</a>`}
    </nav>`;
}

const Name = ({ tenant, name }) => (tenant ? html`<strong>${tenant}</strong>/${name}` : html`<strong>${name}</strong>`);

function AgentRow({ agent }) {
  const { update, serves } = agent;
  const hasFailed = FAILED.includes(update?.state);
  const progress = update && !["updated", "pending", "offline"].includes(update.state) && (UPDATE_WORDS[update.state] ?? update.state);
  let updateSign = "again";
  if (hasFailed) updateSign = "fail";
  else if (update?.state === "unable") updateSign = "off";
  return html`<tr>
    <td><a href=${agentLink(agent)}><${Name} ...${agent} /></a><${AgentKind} agent=${agent} /></td>
    <td>${hasFailed && state === "updating"
      ? html`<${Sign} name="fail">not updated: ${update.problem || progress}<//>`
      : html`<${AgentState} agent=${agent} />`}</td>
    <td class="wide ${agent.state === "offline" ? "dim" : ""}">
      ${serves.slice(0, 3).join(", ")}${serves.length > 3 && html` <${Dim}>and ${serves.length - 3} more<//>`}</td>
    <td class="wide" title=${update?.problem}>${agent.version}${" "}
      ${progress && html`<${Dim}><${Sign} name=${updateSign}>${progress}<//><//>`}</td>
    <td class="wide dim">${agent.address}</td>
    <td class="wide dim">${labelsOf(agent)}</td>
  </tr>`;
}

function InvitationRow({ invitation }) {
  const withdraw = useAction(() => call("DELETE", `/invitations/${invitation.id}`));
  const named = { tenant: invitation.tenant, name: invitedName(invitation) };
  const label = `Withdraw the invitation for ${fullName(named)}`;
  return html`<tr>
    <td><a href=${invitationLink(invitation)}><${Name} ...${named} /></a></td>
    <td aria-live="polite">
      ${withdraw.result ? html`<${Sign} name="off">withdrawn<//>` : html`<${InvitationState} invitation=${invitation} />`}</td>
    <td class="wide" colspan="3"><${Failure} error=${withdraw.error} /></td>
    <td class="wide n">${can("fleet", invitation.tenant, invitation.endpoints, invitation.ports) && !withdraw.result &&
      html`<button class="quiet" aria-label=${label} onClick=${withdraw.run}>Withdraw</button>`}</td>
  </tr>`;
}
