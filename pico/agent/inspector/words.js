// How times, sizes and statuses are written, and the icons that go with them.
export { Icon } from "./icons.js";

const two = (number) => String(number).padStart(2, "0");

export function clock(seconds, parts = 3) {
  const date = new Date(seconds * 1000);
  const text = [date.getHours(), date.getMinutes(), date.getSeconds()].slice(0, parts).map(two).join(":");
  return parts > 3 ? `${text}.${String(date.getMilliseconds()).padStart(3, "0")}` : text;
}

export function duration(seconds) {
  if (seconds == null) return "open";
  const ms = seconds * 1000;
  if (ms < 999.5) return `${Math.max(1, Math.round(ms))} ms`;
  if (seconds < 9.95) return `${seconds.toFixed(1)} s`;
  if (seconds < 119.5) return `${Math.round(seconds)} s`;
  return seconds < 7170 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}

export function size(bytes) {
  if (bytes < 1000) return `${bytes} B`;
  let unit = "GB";
  if (bytes < 999500) unit = "KB";
  else if (bytes < 999.5e6) unit = "MB";
  const number = bytes / { KB: 1e3, MB: 1e6, GB: 1e9 }[unit];
  return `${number < 9.95 ? number.toFixed(1).replace(".0", "") : Math.round(number)} ${unit}`;
}

export const mebibytes = (bytes) => (bytes / 1048576).toFixed(bytes < 10485760 ? 1 : 0).replace(".0", "");

export const plural = (number, word) => `${number.toLocaleString("en")} ${word}${number === 1 ? "" : "s"}`;

// Where an access rule is, such as ["line 6", "agent.yaml"]; others come from a flag.
export function origin(text) {
  const found = /([^/]+):(\d+)$/.exec(text);
  return found ? [`line ${found[2]}`, found[1]] : [text, ""];
}

export const isOpenSocket = (entry) => entry.method === "WS" && entry.status === 101 && entry.took == null;

// What a request's result means: the class of its colour, and its sign.
export function result(entry) {
  if (entry.rule && entry.own) return ["warn", "refuse"];
  if (entry.status >= 500 || entry.grpc_error || (entry.failure && entry.status !== 499)) return ["bad", "fail"];
  if (entry.status >= 400) return ["warn", "warn"];
  return ["", ""];
}
