// An agent's events and connections in one list, the newest first.
import { html, useState } from "./preact.js";
import { get, link, query, useAction } from "./api.js";
import { Dim, Failure, Sign } from "./parts.js";
import { between, clock, date, dayOf, duration, number, plural, size } from "./words.js";

const PAGE = 25;
const shown = query.get("show") ?? "";

const ENDINGS = { expired: " as planned", withdrawn: ", because the customer withdrew it", clock: ", because the machine's clock was changed" };

// The sign and the sentence for each type of event.
const SENTENCES = {
  "agent.joined": () => ["ok", "The agent joined"],
  "agent.copied": () => ["warn", "The agent connected from several machines"],
  "agent.offline": () => ["fail", "The agent went offline"],
  "agent.online": ({ offline_since }, time) =>
    ["ok", `The agent came back after ${duration(between(offline_since ?? time, time))}`],
  "agent.updated": ({ version }) => ["ok", `The agent was updated to ${version}`],
  "agent.update_failed": ({ version, problem }) => ["fail", `The update to ${version} failed: ${problem}`],
  "service.down": ({ name, problem }) => ["fail", name, ` went down: ${problem}`],
  "service.up": ({ name }) => ["ok", name, " works again"],
  "service.exposed": ({ by, name, address, expires }, time) =>
    ["ok", `${by || "Someone"} asked for `, name, ` at ${address}`, expires && `, for ${duration(between(time, expires), Math.round)}`],
  "service.unexposed": ({ by, name }) => (by ? ["off", `${by} closed `, name] : ["off", name, " was closed"]),
  "service.refused": ({ name, problem }) => ["refuse", "The agent refused ", name, `: it ${problem}`],
  "target.allowed": ({ target, expires }) => ["ok", `The customer allowed ${target} until ${date(expires)}, ${clock(expires)}`],
  "target.ended": ({ target, reason }) => ["off", `The target ${target} ended${ENDINGS[reason] ?? ""}`],
};

// Adds the next page of each kind to the entries that were loaded before. A cursor of null means that there is no more.
export async function loadActivity({ tenant, name, id }, { events = [], connections = [], before = 0, after = "" } = {}) {
  const [some, others] = await Promise.all([
    before !== null && get("/events", { tenant, agent_id: id, newest: true, before, limit: PAGE }),
    after !== null && get("/connections", { tenant, agent: name, agent_id: id, after, limit: PAGE }),
  ]);
  return {
    events: [...events, ...(some.events?.reverse() ?? [])],
    connections: [...connections, ...(others.connections ?? [])],
    before: some.earlier ?? null,
    after: others.next ?? null,
    dropped: others.dropped,
  };
}

// Merges both kinds back to the time before which one of them may have entries that are not loaded yet.
function merge({ events, connections, before, after }) {
  const kinds = [
    [shown === "connections" ? [] : events.map((each) => ({ ...each, time: each.timestamp })), before],
    [shown === "events" ? [] : connections.map((each) => ({ ...each, time: each.started })), after],
  ];
  const limits = kinds.filter(([entries, cursor]) => entries.length && cursor).map(([entries]) => new Date(entries.at(-1).time));
  const all = kinds.flatMap(([entries]) => entries).sort((first, second) => between(first.time, second.time));
  const entries = [];
  for (const entry of all.filter((each) => limits.every((limit) => new Date(each.time) >= limit))) {
    const last = entries.at(-1);
    // Consecutive sums of one client's requests to one service become one.
    const isSame = last && ["subject", "endpoint"].every((key) => last[key] === entry[key]);
    if (isSame && last.requests && entry.requests && dayOf(last.time) === dayOf(entry.time)) {
      for (const key of ["requests", "bytes_in", "bytes_out"]) last[key] += entry[key];
    } else entries.push(entry);
  }
  return [entries, Boolean((shown !== "connections" && before) || (shown !== "events" && after))];
}

function describe(entry) {
  const name = html`<strong>${entry.data?.endpoint ?? entry.endpoint}</strong>`;
  if (entry.type) return SENTENCES[entry.type]?.({ ...entry.data, name }, entry.time) ?? ["off", entry.type];
  const who = entry.subject || entry.client;
  if (entry.requests) return ["next", `${who} sent ${plural(entry.requests, "request")} to `, name];
  if (!entry.ended) return ["next", `${who} connected to `, name, html`<${Dim}>, still open<//>`];
  const lasted = duration(between(entry.started, entry.ended)) + (entry.state === "closed" ? "" : `, ${entry.state}`);
  return ["next", `${who} was connected to `, name, html`<${Dim}> for ${lasted}<//>`];
}

export function Activity({ agent, latest }) {
  // While someone reads earlier entries, no new ones move them.
  const [longer, setLonger] = useState();
  const activity = longer ?? latest;
  const earlier = useAction(() => loadActivity(agent, activity).then(setLonger));
  const [entries, hasMore] = merge(activity);
  const days = [...new Set(entries.map((each) => dayOf(each.time)))];
  const tabs = Object.entries({ "": "All", connections: "Connections", events: "Events" });
  return html`
    <section aria-labelledby="activity">
      <header><h2 id="activity">Activity <small class="kind">UTC</small></h2>
        <nav class="tabs" aria-label="Kinds of activity">${tabs.map(([show, title]) =>
          html`<a href=${link({ id: agent.id, show })} aria-current=${show === shown}>${title}</a>`)}</nav></header>
      ${!entries.length ? html`<p class="none dim">None yet.</p>` : html`<table class="activity">
        ${days.map((day) => html`<tbody key=${day}>
          <tr><th scope="rowgroup" colspan="3">${day === dayOf(Date.now()) ? "Today" : date(day, { weekday: "long" })}</th></tr>
          ${entries.filter((each) => dayOf(each.time) === day).map((each) => html`<${Entry} key=${each.id} entry=${each} />`)}
        </tbody>`)}</table>`}
      <div class="pages">
        ${hasMore && html`<button class="quiet" onClick=${earlier.run}>Earlier</button>`}
        ${latest.dropped > 0 && `${number(latest.dropped)} of this customer's connections exceeded the limits, and have no record.`}
        <${Failure} error=${earlier.error} />
      </div>
    </section>`;
}

function Entry({ entry }) {
  const [sign, ...words] = describe(entry);
  return html`<tr><td class="dim">${clock(entry.time)}</td><td><${Sign} name=${sign}>${words}<//></td>
    <td class="n dim wide">${!entry.type && size(entry.bytes_in + entry.bytes_out)}</td></tr>`;
}
