// The console: the bar, and the page that the query string chooses.
import { html, render } from "./preact.js";
import { AgentPage } from "./agent.js";
import { get, link, mount, query, settings, viewer } from "./api.js";
import { InvitePage } from "./invite.js";
import { ListPage } from "./list.js";
import { Missing } from "./parts.js";

let Page = ListPage;
if (query.has("id")) Page = AgentPage;
else if (query.has("invite") || query.has("invitation")) Page = InvitePage;

const Console = ({ children }) => html`
  <header class="bar">
    <a class="mark" href=${mount.overview || link()}><span aria-hidden="true">p<i></i>co</span><span class="vh">Pico</span></a>
    ${mount.title && html`<p class="name">${mount.title}</p>`}
    <nav class="tabs" aria-label="Pages">
      ${mount.overview && html`<a href=${mount.overview}>Overview</a>`}
      <a href=${link()} aria-current="page">Agents</a>
    </nav>
    <p class="end dim"><span class="wide">${viewer.subject}</span></p>
    ${mount.readOnly && html`<a class="quiet" href=${mount.signIn}>Sign in for actions</a>`}
    ${mount.signOut &&
    html`<form method="post" action=${mount.signOut}><button class="quiet" name="sign-out" value="1">Sign out</button></form>`}
  </header>
  <main>${children}</main>`;

const show = (content) => render(html`<${Console}>${content}<//>`, document.getElementById("console"));

document.addEventListener("keydown", (event) => {
  const search = document.getElementById("q");
  if (search && event.key === "/" && !(event.ctrlKey || event.metaKey || event.altKey) && event.target !== search) {
    event.preventDefault();
    search.focus();
  }
});

show(html`<${Missing} />`);
try {
  await Promise.all([get("/me"), get("/settings")]).then(([me, found]) => {
    Object.assign(viewer, me);
    Object.assign(settings, found);
  });
  show(html`<${Page} />`);
} catch (error) {
  show(html`<${Missing} error=${error} />`);
}
