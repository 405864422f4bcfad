// How numbers, times and commands are written.
export const number = (count) => count.toLocaleString("en");
export const plural = (count, word) => `${number(count)} ${word}${count === 1 ? "" : "s"}`;
export const sum = (numbers) => numbers.reduce((total, each) => total + each, 0);
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const fullName = ({ tenant, name }) => (tenant ? `${tenant}/${name}` : name);
export const labelsOf = ({ labels }) => Object.entries(labels).map((pair) => pair.join("=")).join(", ");
export const areOrIs = (names) => `${new Intl.ListFormat("en").format(names)} ${names.length > 1 ? "are" : "is"}`;

// A duration in its largest unit of which it has at least two.
export function duration(seconds, round = Math.floor) {
  const [unit, size] = [["d", 86400], ["h", 3600], ["min", 60]].find(([, size]) => seconds >= 2 * size) ?? ["s", 1];
  return `${Math.max(0, round(seconds / size))} ${unit}`;
}

export const between = (start, end) => (new Date(end) - new Date(start)) / 1000;
export const since = (time) => duration(between(time, Date.now()));
export const until = (time) => duration(between(Date.now(), time), Math.round);
export const clock = (time) => new Date(time).toISOString().slice(11, 16);
export const dayOf = (time) => new Date(time).toISOString().slice(0, 10);
export const date = (time, parts) =>
  new Date(time).toLocaleDateString("en-GB", { timeZone: "UTC", day: "numeric", month: "long", ...parts });

export function size(bytes) {
  const [unit, power] = [["TB", 1e12], ["GB", 1e9], ["MB", 1e6], ["kB", 1e3]].find(([, each]) => bytes >= each) ?? [];
  return unit ? `${(bytes / power).toFixed(1)} ${unit}` : `${bytes} B`;
}

// A command in which each value is one argument, in sh, fish and PowerShell. These shells agree only about simple
// quotes, so the result is empty if a value needs more, or could be taken for a flag.
export function command(texts, ...values) {
  const words = values.map(String);
  if (words.some((word) => /^-|['"`\\\u2018-\u201f\p{C}]/u.test(word))) return "";
  const quote = (word) => (/^[\w./:-]+$/.test(word) ? word : `'${word}'`);
  return String.raw(texts, ...words.map(quote));
}

// Adds the scheme to an address that has none. Only the usual ports of web servers are taken for HTTP.
export function withScheme(address) {
  if (!address || address.includes("://")) return address;
  const [, port = "80"] = /:(\d+)(\/|$)/.exec(address) ?? [];
  if (["443", "8443"].includes(port)) return `https://${address}`;
  return `${["80", "3000", "8000", "8080"].includes(port) || address.includes("/") ? "http" : "tcp"}://${address}`;
}

// The host and the port of a service's address, in which an IPv6 address keeps its brackets.
export function hostAndPort(address) {
  const [, scheme, host = "", port] = /^(\w+):\/\/(\[.*?\]|[^:/]*)(?::(\d+))?/.exec(address) ?? [];
  return [host, Number(port ?? (scheme === "https" ? 443 : 80))];
}
