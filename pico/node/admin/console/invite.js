// The form that invites an agent, and the page that follows the invitation until the first service works.
import { html, useEffect, useRef, useState } from "./preact.js";
import { call, can, get, grantsWith, hasTenant, link, mount, query, settings, useAction, useLoaded } from "./api.js";
import { Copy, Dim, Failure, FailureOrQuestion, Form, LoadFailure, Missing, Sign, Targets } from "./parts.js";
import { agentLink, invitationLink, invitedName, useTitle } from "./parts.js";
import { Refusal, check, stateOf } from "./services.js";
import { clock, command, date, fullName, hostAndPort, labelsOf, number, plural, withScheme } from "./words.js";

const SYSTEMS = { linux: ["Linux", "For a shell with sudo."], windows: ["Windows", "For an administrator's PowerShell."] };
const ENDINGS = { open: "is invited", used: "has joined", expired: "was not installed in time", withdrawn: "is no longer invited" };

const NO_UPDATES = "never, because the install command has no update key, and only the customer can add one";

const split = (text, separator = "\n") => text.split(separator).map((each) => each.trim()).filter(Boolean);

// Without targets, an agent allows only its own machine, so a first service elsewhere would wait for the customer.
function defaultTargets(service) {
  const [host, port] = hostAndPort(service?.address ?? "");
  if (!host || host === "localhost") return [];
  return ["localhost", `${host}:${port}`];
}

async function invite(fields) {
  const tenant = fields.tenant.trim();
  const { name } = fields;
  const labels = split(fields.labels, ",").map((each) => /^([^=]+)=(.*)$/.exec(each)?.slice(1));
  if (!labels.every(Boolean)) throw new Error("write each label as NAME=VALUE");
  const service = (fields.endpoint || fields.address) && { endpoint: fields.endpoint.trim(), address: withScheme(fields.address.trim()) };
  const targets = fields.targets.trim() ? split(fields.targets) : defaultTargets(service);
  // The agent may serve whatever the viewer may grant.
  const patterns = grantsWith("fleet").find((grant) => hasTenant(grant, tenant))?.endpoints;
  const created = await call("POST", "/invitations", {}, {
    ...{ tenant, name, private: true, expires_in: Number(fields.seconds), labels: Object.fromEntries(labels) },
    endpoints: can("fleet", tenant, ["*"]) || !patterns ? ["*"] : patterns,
    services: service ? [{ ...service, replica: fields.confirmed === "replica" }] : undefined,
    strict: fields.confirmed !== "tenant",
    install: settings.releases ? { targets, update_keys: split(fields.keys) } : undefined,
  });
  history.replaceState(null, "", invitationLink(created));
  const keys = split(fields.keys ?? "").map((each) => each.replace(/^(\S+) \S*?(\S{12})(\s.*|)$/, "$1 …$2$3"));
  return { ...created, targets, service, updates: settings.releases && (keys.length ? `signed with ${keys.join(" or ")}` : NO_UPDATES) };
}

export function InvitePage() {
  const inviting = useAction(invite);
  if (query.has("invitation")) return html`<${Invitation} id=${query.get("invitation")} />`;
  if (inviting.result) return html`<${Invitation} id=${inviting.result.id} created=${inviting.result} />`;
  return html`<${InviteForm} inviting=${inviting} />`;
}

const Layout = ({ title, more, left, children }) => html`
  <section class="state"><h1 aria-live="polite">${title}</h1>${more}</section>
  <div class="cluster"><div>${left}</div><section>${children}</section></div>`;

const Step = ({ sign, time, children }) =>
  html`<li><span>${sign}</span><div>${children}</div><${Dim}>${time && `${clock(time)} UTC`}<//></li>`;

function InviteForm({ inviting }) {
  useTitle("Invite an agent");
  const grants = grantsWith("fleet");
  const tenants = [...new Set(grants.flatMap((grant) => grant.tenants ?? []))];
  const [tenant, setTenant] = useState(query.get("tenant") ?? (tenants.length === 1 ? tenants[0] : ""));
  const [name, setName] = useState("");
  const [counts, setCounts] = useState({});
  // The count reveals a typing error, which would add a customer.
  useEffect(() => {
    const count = () => get("/summary", { tenant }).then(({ agents }) => setCounts({ [tenant]: agents }), () => {});
    const timer = tenant && can("fleet", tenant) && setTimeout(count, 300);
    return () => clearTimeout(timer);
  }, [tenant]);
  if (!grants.length) return html`<${Missing} error=${new Error("inviting needs the right fleet")} />`;
  const form = html`
    <${Form} class="editor invite" action=${inviting}>
      <div>
        <label class="grow"><strong>Customer</strong>
          <input name="tenant" defaultValue=${tenant} required=${!can("fleet", "")}
            onInput=${({ target }) => setTenant(target.value.trim())} />
          <small>${Object.hasOwn(counts, tenant) && `Has ${plural(counts[tenant], "agent")}. `}A new name adds a customer.</small></label>
        <label><strong>Agent's name</strong>
          <input name="name" size="18" required pattern="[a-z0-9]([a-z0-9\\-]*[a-z0-9])?"
            title="Lowercase letters, digits and inner hyphens" onInput=${({ target }) => setName(target.value)} /></label>
      </div>
      <label><strong>Targets</strong><textarea name="targets" rows="2" placeholder="localhost and the first service"></textarea>
        <small>What you may expose later: one host, host:port or network per line. After the installation, only the${" "}
          customer can change them.</small></label>
      ${grantsWith("expose").length > 0 && html`<div>
        <label><span><strong>First service</strong> <${Dim}>optional<//></span><input name="endpoint" size="18" /></label>
        <label class="grow"><span>Its address</span><input name="address" placeholder="http://… or tcp://host:port" /></label></div>`}
      ${settings.releases && html`<label><strong>Public keys for updates</strong>
        <textarea name="keys" rows="2"
          defaultValue=${(settings.update_keys.length ? settings.update_keys : settings.release_keys).join("\n")} />
        <small>Without a key, the agent never updates itself. Only the customer can add one later.</small></label>`}
      <details><summary>More <${Dim}>lifetime, labels<//></summary>
        <label>Open for<select name="seconds">
          ${[7, 1, 30].map((days) => html`<option value=${days * 86400}>${plural(days, "day")}</option>`)}</select></label>
        <label>Labels<input name="labels" placeholder="plan=gold, region=eu" /></label>
      </details>
      <p class="line"><button class="main">Create the invitation</button>
        <${Dim}>Only clients with a token${tenant && ` for ${tenant}`} get in.<//></p>
      <${FailureOrQuestion} action=${inviting} agentName=${name} />
    <//>`;
  return html`
    <${Layout} title="Invite an agent" left=${form}>
      <div class="outcome"><h2>What happens next</h2><ol class="hops">
        <${Step} sign="1">You get an install command, for Linux or Windows, and send it to the customer's administrator.<//>
        <${Step} sign="2">They paste it on a machine that can reach the targets and ${mount.title || "the nodes"}.${" "}
          No port has to be opened.<//>
        <${Step} sign="3">The agent ${settings.releases ? "installs itself" : "joins"}, and appears here.<//></ol></div>
    <//>`;
}

function Invitation({ id, created }) {
  const checked = useRef({ time: 0 }).current;
  const page = useLoaded(async () => {
    const [invitation] = (await get("/invitations", { id: id || "-" })).invitations;
    if (!invitation) throw new Error("there is no such invitation");
    const { tenant, name, uses, used } = invitation;
    const agent = name && uses === 1 && used ? await get(`/agents/${name}`, { tenant }) : null;
    // Only the page that has created the invitation tests its service, until the service works.
    const service = created && agent?.services.find((each) => each.state === "applied");
    if (service && checked.result?.problem !== "" && Date.now() > checked.time + 15000) {
      checked.time = Date.now();
      check(agent, service.endpoint).then(({ results }) => (checked.result = { problem: "", ...results[0] }), () => {});
    }
    return { invitation, agent };
  }, 2);
  const withdraw = useAction(() => call("DELETE", `/invitations/${id}`).then(page.reload));
  const { invitation = created, agent } = page.data ?? {};
  const name = invitation && fullName({ tenant: invitation.tenant, name: invitedName(invitation) });
  useTitle(name ?? "Invitation");
  if (!invitation) return html`<${Missing} ...${page} />`;
  const { state, tenant, uses, used } = invitation;
  const facts = {
    Customer: tenant,
    Agent: invitedName(invitation),
    "May serve": invitation.endpoints.join(", ").replace(/^\*$/, "any endpoint"),
    Labels: labelsOf(invitation),
    Targets: created?.targets.join(", "),
    "First service": created?.service && `${created.service.endpoint} at ${created.service.address}`,
    Updates: created?.updates,
  };
  const left = html`<dl class="editor invite terms">
    ${Object.entries(facts).map(([term, value]) => value && html`<dt>${term}</dt><dd>${value}</dd>`)}</dl>`;
  const another = can("fleet", tenant) && html`<a href=${link({ invite: 1, tenant })}>Invite another</a>`;
  return html`
    <${LoadFailure} ...${page} />
    <${Layout} title=${html`${state === "used" && html`<${Sign} name="ok" />`}${name} ${ENDINGS[state]}`} more=${another} left=${left}>
      ${state === "open" && (created ? html`<${Lines} ...${created} />` : html`<div class="outcome"><h2>The install command cannot be shown again</h2>
        <p>If it was lost, withdraw the invitation and invite the agent again.</p></div>`)}
      <div class="outcome">
        ${agent && html`<h2>${checked.result?.problem === "" ? "Ready to use" : "Progress"}</h2>`}
        <ol class="hops" aria-live="polite">
          <${Step} sign=${html`<${Sign} name="ok" />`} time=${invitation.created}>
            Invited, for ${uses > 1 ? plural(uses, "machine") : "one machine"}, until ${date(invitation.expires)}<//>
          ${uses > 1 && html`<${Step}>${number(used)} have joined<//>`}
          ${state === "open" && html`<${Step} sign=${html`<span class="waiting" />`}><strong>Waiting for the agent…</strong>${" "}
            <${Dim}>You can leave; the invitation stays in the list of agents.<//><//>`}
          ${agent && html`<${Progress} agent=${agent} asked=${created?.targets} result=${checked.result} />`}
        </ol>
        ${agent && html`<p><a class="main" href=${agentLink(agent)}>Go to ${name}</a></p>`}
        ${state === "open" && can("fleet", tenant, invitation.endpoints, invitation.ports) &&
        html`<p><button onClick=${withdraw.run}>Withdraw the invitation</button></p>`}
        <${Failure} error=${withdraw.error} />
      </div>
    <//>`;
}

function Progress({ agent, asked, result }) {
  const sign = (name) => html`<${Sign} name=${name} />`;
  const sorted = (targets) => split(targets.join(), /[\s,]/).sort().join();
  const stateAfterCheck = ({ problem }) => (problem ? ["fail", `down: ${problem}`] : ["ok", "works"]);
  const hasReported = agent.state === "online" || agent.targets.length > 0;
  const hasChanged = asked && hasReported && sorted(asked.length ? asked : ["localhost"]) !== sorted(agent.targets);
  return html`
    <${Step} sign=${sign("ok")} time=${agent.joined}><strong>Joined</strong> from ${agent.host}${" "}
      <${Dim}>${[agent.address, agent.system, agent.version].filter(Boolean).join(", ")}<//><//>
    ${hasChanged && html`<${Step} sign=${sign("warn")}>The customer has changed the targets to${" "}
      ${agent.targets.length ? html`<${Targets} targets=${agent.targets} />` : "none"}<//>`}
    ${agent.services.map((service) => {
      const own = result?.endpoint === service.endpoint && result;
      const [name, words] = own ? stateAfterCheck(own) : stateOf(agent, service);
      return html`<${Step} sign=${sign(name)}><strong>${service.endpoint}${name === "ok" ? " " : ": "}${words}</strong>
        ${own.status > 0 && html` <${Dim}>HTTP ${own.status} in ${own.milliseconds ?? 0} ms<//>`}
        ${name === "refuse" && html`<${Refusal} agent=${agent} service=${service} />`}<//>`;
    })}`;
}

function Lines({ tenant, install, invitation, targets, explanation }) {
  const systems = Object.keys(SYSTEMS).filter((each) => install?.[each]);
  const [system, setSystem] = useState(systems[0]);
  const heading = useRef();
  useEffect(() => heading.current.focus(), []);
  const flags = (targets.length ? targets : ["localhost"]).map((each) => command` --target ${each}`).join("");
  const line = install?.[system] ?? `${command`pico join ${invitation}`} && pico agent managed${flags}`;
  // The customer's limits are the last arguments of each line.
  const [start, limits, end] = /^(.*?)('?--target\b.*?)(\)| \} finally .*|)$/s.exec(line)?.slice(1) ?? [line];
  return html`
    <div class="outcome">
      <h2 tabindex="-1" ref=${heading}>Send this command to ${tenant || "the customer"}'s administrator</h2>
      <p><${Sign} name="warn"><strong>It is shown only once.</strong><//> Send it as you would send a password.${" "}
        The customer can narrow the marked part.</p>
      <div class="line">
        ${system && html`<span role="group" aria-label="System" class="joined">${systems.map((each) =>
          html`<button aria-pressed=${each === system} onClick=${() => setSystem(each)}>${SYSTEMS[each][0]}</button>`)}</span>`}
        <p class="dim wide">${SYSTEMS[system]?.[1] ?? "For a machine that has Pico. After pico fleet publish, the command would install it."}</p>
        <${Copy} class="main end" find=${() => document.querySelector("pre")}>Copy the command<//>
      </div>
      <pre class="snippet">${start}<mark>${limits}</mark>${end}</pre>
      <p class="dim">The agent will have private endpoints. ${explanation}</p>
    </div>`;
}
