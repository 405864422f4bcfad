// Shows a body as what it is: JSON, a form, an image, a page, text.
// The agent has decompressed and masked it already.
import { html, useEffect, useState } from "./preact.js";
import { ask } from "./ask.js";
import { plural, size } from "./words.js";

const MASK = "••••••••";
const FOLDED = 50; // members from which on a part of JSON is closed at first
const MORE = 200; // members that are shown at a time
const PARSED = 1_200_000; // characters up to which JSON is shown as a tree
const SHOWN = 100_000; // characters of a text or string that are shown
const DUMPED = 512; // bytes of a binary body that are shown
const FAILURE = /^(error|message|detail)$/;

// JSON.parse would change long numbers, so they stay as they were written.
export function parse(text) {
  if (text.length > PARSED) return undefined;
  try {
    return JSON.parse(text, (_key, value, context) =>
      typeof value === "number" && context ? { [RAW]: context.source } : value,
    );
  } catch {
    return undefined;
  }
}
const RAW = Symbol("number");
const written = (value) => (value && value[RAW] != null ? value[RAW] : JSON.stringify(value));
const isParent = (value) => value !== null && typeof value === "object" && value[RAW] == null;

const shortened = (text) =>
  text.length <= SHOWN ? text : html`${text.slice(0, SHOWN)}<em class="warn"> … and ${plural(text.length - SHOWN, "more character")}</em>`;

export const Text = ({ text }) => html`<pre class="text">${shortened(text)}</pre>`;

const Hidden = ({ name, reveal }) =>
  html`${MASK}${reveal && html`${" "}<button class="quiet" aria-label="Show ${name}" onClick=${reveal}>Show</button>`}`;

function Value({ name, value, reveal, failed }) {
  if (value === MASK) return html`<${Hidden} name=${name ?? "the secret"} reveal=${reveal} />`;
  if (typeof value === "string") return html`<s class=${failed && FAILURE.test(name) ? "bad" : null}>${shortened(JSON.stringify(value))}</s>`;
  return html`<i>${written(value)}</i>`;
}

const Name = ({ name }) => typeof name === "string" && html`<b>${JSON.stringify(name)}</b>: `;

// A short object within a list stays on one line.
function isShort(value, inList) {
  const members = Object.values(value);
  return members.length === 0 || (inList && !members.some(isParent) && JSON.stringify(value).length <= 72);
}

function Line({ name, value, reveal, failed, end }) {
  const list = Array.isArray(value);
  const members = list ? value.map((each) => [null, each]) : Object.entries(value);
  const [open, close] = list ? "[]" : "{}";
  return html`<div><${Name} name=${name} />${open}${members.map(
    ([key, each], place) => html`${place > 0 && ", "}<${Name} name=${key} /><${Value} name=${key} value=${each} reveal=${reveal} failed=${failed} />`,
  )}${close}${end}</div>`;
}

function Node({ name, value, reveal, failed, end, depth, inList }) {
  if (!isParent(value))
    return html`<div><${Name} name=${name} /><${Value} name=${name} value=${value} reveal=${reveal} failed=${failed} />${end}</div>`;
  if (isShort(value, inList)) return html`<${Line} ...${{ name, value, reveal, failed, end }} />`;
  const list = Array.isArray(value);
  const inside = html`<${Members} ...${{ value, reveal, failed, depth }} />`;
  const [open, close] = list ? "[]" : "{}";
  if (depth === 0) return html`<div>${open}</div>${inside}<div>${close}</div>`;
  return html`<${Folded} head=${html`<${Name} name=${name} />${open}`} tail=${close + end} count=${Object.keys(value).length} depth=${depth}>${inside}<//>`;
}

function Folded({ head, tail, count, depth, children }) {
  const [open, setOpen] = useState(count <= FOLDED && depth < 6);
  return html`<details open=${open} onToggle=${(event) => setOpen(event.currentTarget.open)}>
    <summary>${head}</summary>${open && children}${open && tail}
  </details>`;
}

function Members({ value, reveal, failed, depth }) {
  const [shown, setShown] = useState(MORE);
  const list = Array.isArray(value);
  const members = list ? value : Object.entries(value);
  const last = members.length - 1;
  return html`<div class="in">${members.slice(0, shown).map((member, place) => {
    const [name, each] = list ? [null, member] : member;
    return html`<${Node} ...${{ name, value: each, reveal, failed, end: place < last ? "," : "", depth: depth + 1, inList: list }} />`;
  })}${shown <= last && html`<button class="quiet" onClick=${() => setShown(shown + 5 * MORE)}>${last + 1 - shown} more</button>`}</div>`;
}

export const Json = ({ value, reveal, failed }) =>
  html`<div class="json"><${Node} value=${value} reveal=${reveal} failed=${failed} end="" depth=${0} /></div>`;

function FormValue({ name, value, reveal }) {
  if (typeof value !== "string") return `${value.name || "file"}, ${size(value.size)}`;
  return value === MASK ? html`<${Hidden} name=${name} reveal=${reveal} />` : shortened(value);
}

const Form = ({ fields, reveal }) => html`<table class="fields"><tbody>${fields.slice(0, 5 * MORE).map(
  ([name, value]) => html`<tr><th scope="row">${name}</th><td><${FormValue} name=${name} value=${value} reveal=${reveal} /></td></tr>`,
)}</tbody></table>${fields.length > 5 * MORE && html`<p class="warn">and ${plural(fields.length - 5 * MORE, "more field")}</p>`}`;

function Page({ url, text }) {
  const [preview, setPreview] = useState(false);
  return html`<p><button aria-pressed=${preview} onClick=${() => setPreview(!preview)}>Preview</button></p>
    ${preview
      ? html`<iframe class="preview" sandbox="" src=${url} title="The page, without scripts and without what it loads"></iframe>`
      : html`<${Text} text=${text} />`}`;
}

function dump(bytes) {
  const lines = [];
  for (let start = 0; start < Math.min(bytes.length, DUMPED); start += 16) {
    const row = [...bytes.subarray(start, start + 16)];
    const digits = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    lines.push(`${digits.padEnd(48)} ${row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : ".")).join("")}`);
  }
  return lines.join("\n");
}

// Loads a body and finds out what it is.
async function load(url, type) {
  const { text, encoding, note } = await ask(url);
  const bytes = encoding ? Uint8Array.from(atob(text), (character) => character.charCodeAt(0)) : null;
  const body = bytes ? { note, dump: dump(bytes), length: bytes.length } : { note, text, value: parse(text) };
  if (!isParent(body.value) && text.length <= PARSED && /form-data|x-www-form-urlencoded/.test(type)) {
    try {
      body.fields = [...(await new Response(bytes ?? text, { headers: { "content-type": type } }).formData())];
    } catch {
      // The form was cut, or the body is no form.
    }
  }
  return body;
}

function Formatted({ body, type, url, raw, reveal, failed }) {
  if (!raw) {
    if (/^image\//.test(type)) return html`<img class="picture" src=${url} alt="The image" />`;
    if (body.fields) return html`<${Form} fields=${body.fields} reveal=${reveal} />`;
    if (isParent(body.value)) return html`<${Json} value=${body.value} reveal=${reveal} failed=${failed} />`;
    if (/html/.test(type) && body.text != null) return html`<${Page} url=${url} text=${body.text} />`;
  }
  if (body.text != null) return html`<${Text} text=${body.text} />`;
  return html`<pre class="text dump" tabindex="0">${body.dump}</pre>
    <p class="dim">${body.length > DUMPED && `the first ${DUMPED} of `}${plural(body.length, "byte")}, no text</p>`;
}

// The body of a request or response, with the buttons that belong to it.
export function Body({ number, which, part, secrets, reveal, failed, version, copy }) {
  const url = (form) => `requests/${number}/${which}${form}${secrets ? "?secrets" : ""}`;
  const [body, setBody] = useState(null);
  const [raw, setRaw] = useState(false);
  useEffect(() => {
    let current = true;
    load(url("/json"), part.type).then(
      (found) => current && setBody(found),
      (error) => current && setBody({ problem: error.message }),
    );
    return () => (current = false);
  }, [number, secrets, part.kept, version]);
  if (!body) return null;
  if (body.problem) return html`<p class="dim">Cannot show the body: ${body.problem}</p>`;
  const note = body.note && html`<p class="warn">Incomplete: ${body.note}</p>`;
  if (!part.kept) return note;
  const compressed = part.headers.some(([name]) => name === "content-encoding");
  return html`<p class="tools">
      <button class="quiet" aria-pressed=${raw} aria-label="Raw body of the ${which}" onClick=${() => setRaw(!raw)}>Raw</button>
      ${body.text != null && html`<button class="quiet" aria-label="Copy the body of the ${which}"
        onClick=${() => copy(body.text, body.note ? "the beginning of the body" : "the body")}>Copy</button>`}
      <a href=${url("/download")} download aria-label="Download the body of the ${which}">Download</a>
      ${compressed && secrets && html`<a href=${url("/original")} download>Download compressed</a>`}
    </p>${note}<${Formatted} ...${{ body, raw, failed }} type=${part.type} url=${url("")} reveal=${secrets ? null : reveal} />`;
}
