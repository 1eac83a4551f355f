// The page and the scripts of the extensions share these helpers.
// Values become text nodes (see `fill`) and are never parsed.

export const byId = (id) => document.getElementById(id);
export const html = (tag, ...rest) => fill(document.createElement(tag), ...rest);
export const svg = (tag, ...rest) => fill(document.createElementNS("http://www.w3.org/2000/svg", tag), ...rest);
export const number = (value) => value.toLocaleString("en", { maximumFractionDigits: Math.abs(value) < 100 ? 1 : 0 });
export const count = (n, noun) => `${number(n)} ${noun}${n === 1 ? "" : "s"}`;
export const span = (seconds) =>
  seconds < 90
    ? `${Math.round(seconds)} s`
    : seconds < 7200
      ? `${Math.round(seconds / 60)} min`
      : `${Math.round(seconds / 3600)} h`;

function fill(element, attributes, ...children) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

// Returns text with addresses. An address stays on one line if it fits, and otherwise breaks before its @ first.
export function addressText(text) {
  const unit = (...parts) => html("span", { class: "unit" }, ...parts);
  const address = (word) => unit(...word.split(/(?=@)/).map((part) => unit(part)));
  return html("bdi", {}, ...text.split(/(\s+)/).map((word) => (word.includes("@") ? address(word) : word)));
}

// Changes only what differs, so that a selection survives and screen readers do not repeat themselves.
export function show(id, ...children) {
  patch(byId(id), html("div", {}, ...children));
}

function patch(shown, wanted) {
  const children = [...wanted.childNodes];
  while (shown.childNodes.length > children.length) shown.lastChild.remove();
  children.forEach((child, n) => {
    const old = shown.childNodes[n];
    if (!old) shown.append(child);
    else if (old.cloneNode().isEqualNode(child.cloneNode())) patch(old, child);
    else old.replaceWith(child);
  });
}

export class Refused extends Error {}

// Asks the node with GET, or with POST if there are `values`. Returns the text of its answer, or fails after `seconds`.
export async function ask(path, { signal, values, seconds = 60 } = {}) {
  const token = sessionStorage.getItem("token");
  const headers = token ? { "X-Raftcluster-Token": encodeURIComponent(token) } : {};
  const response = await fetch(path, {
    signal: AbortSignal.any([AbortSignal.timeout(1000 * seconds), ...(signal ? [signal] : [])]),
    headers,
    ...(values && { method: "POST", body: JSON.stringify(values) }),
  });
  const text = await response.text();
  if (response.ok) return text;
  if ([401, 403].includes(response.status)) throw new Refused(text);
  // The node explains a failure in plain text. Anything else is a proxy's page, and counts as no answer, as in `fetch`.
  const isExplained = text.trim() && response.headers.get("Content-Type")?.startsWith("text/plain");
  if (!isExplained) throw new TypeError(`status ${response.status}`);
  throw Object.assign(new Error(text), { code: response.headers.get("X-Raftcluster-Error") });
}
