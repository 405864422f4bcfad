// The signs that go with the words for states.
import { html } from "./preact.js";

const shapes = {
  fail: "M2 2l8 8M10 2l-8 8",
  refuse: "M11 6A5 5 0 1 1 1 6a5 5 0 0 1 10 0M2.5 9.5l7-7",
  warn: "M6 1v6.5M6 10.5v.01",
  ok: "M1.5 6.5l3 3 6-7",
  off: "M2 6h8",
  up: "M6 11V1.5M2 5.5l4-4 4 4",
  down: "M6 1v9.5M2 6.5l4 4 4-4",
  back: "M11 6H1.5M5.5 2l-4 4 4 4",
  next: "M1 6h9.5M6.5 2l4 4-4 4",
  out: "M2.5 9.5l7-7M4 2.5h5.5V8",
  again: "M10.5 6A4.5 4.5 0 1 1 8.8 2.5M9.3 .5v2.5H6.8",
};

export const Icon = ({ name, label }) =>
  name &&
  html`<svg class="i" viewBox="0 0 12 12" role=${label ? "img" : null} aria-label=${label} aria-hidden=${label ? null : "true"}
    ><path d=${shapes[name]} /></svg>`;
