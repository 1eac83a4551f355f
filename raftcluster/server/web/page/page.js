// The status page, and signing in. The only markup that is parsed is the report, whose serialiser has escaped every value.

import { closeDesk, openDesk } from "./desk.js";
import { Refused, ask, byId, count, html, number, show, span, svg } from "./elements.js";

const REFRESH_MS = 2000;
const BACKGROUND_MS = 30000; // The title of a hidden tab still tells the state.
const TIMEOUT_MS = 10000;
const MEAN_SECONDS = 10;
const EXPIRED = "This token has expired, was revoked, or is not for this page.";
const LEVELS = ["ok", "warning", "critical"];
const REASONS = { new: "First attempt", early: "Retried too early" };
const ABSENCES = {
  unlinked: ["critical", "unreachable", "This node has no link to it."],
  silent: ["warning", "no answer", "It is linked, but has not sent its status in time."],
  older: ["ok", "linked", "It runs an older version, which does not send its status and checks."],
};

let overview = null;
let isPaused = false;
let timer;
let round = 0; // An answer is dropped if another round has begun meanwhile.

// --- figures

const sum = (values) => values.reduce((a, b) => a + b, 0);
const clock = (seconds) => new Date(1000 * seconds).toLocaleTimeString();
const worst = (alarms) => Math.max(0, ...alarms.map((each) => LEVELS.indexOf(each.level)));
const mean = (counts, end = counts.length) => sum(counts.slice(end - MEAN_SECONDS, end)) / MEAN_SECONDS;

// --- parts of the page

function showHeadline(level, headline, detail) {
  show("summary", html("strong", { class: level }, headline), html("p", {}, detail));
  document.title = `${headline} · ${overview?.cluster ?? "raftcluster"}`;
}

function showSummary(own, members) {
  const leader = members.find((each) => each.role === "leader" && each.linked);
  const voters = members.filter((each) => own.status.voters.includes(each.id));
  const linked = voters.filter((each) => each.linked).length;
  const quorum = Math.floor(voters.length / 2) + 1;
  const votes = `${linked} of ${count(voters.length, "voter")} linked`;
  if (!leader || linked < quorum) {
    const detail = `${votes}, ${quorum} needed. ${own.name} answers checks as on_unavailable says.`;
    return showHeadline("critical", linked < quorum ? "No quorum" : "No leader", detail);
  }
  const level = Math.max(worst(overview.alarms), members.every((each) => ["up", "older"].includes(each.state)) ? 0 : 1);
  const spare = linked > quorum ? `${linked - quorum} may fail` : "the next failure ends the quorum";
  const headline = ["All is well", "Working, but needs attention", "Needs attention now"][level];
  showHeadline(LEVELS[level], headline, `${leader.name} leads. ${votes}: ${spare}.`);
}

function showAlarms(members) {
  const advice = new Set(members.flatMap((each) => each.status?.warnings ?? []));
  const alarms = [...overview.alarms, ...[...advice].map((text) => ({ level: "advice", text }))];
  byId("alarms-card").hidden = !alarms.length;
  show("alarms", ...alarms.map(({ level, text, remedy }) => html("li", {},
    html("span", { class: `state ${level}` }, level),
    html("div", {}, text, remedy ? html("p", {}, `Remedy: ${remedy}`) : ""))));
}

function facts(rows) {
  return html("dl", {}, ...rows.flatMap(([name, value, level = ""]) => [html("dt", {}, name), html("dd", { class: level }, value)]));
}

function memberDetails({ id, status, rates, product }, leader) {
  const days = status.certificate_days;
  const lag = leader?.status.members.find((each) => each.id === id)?.trails_by;
  const links = status.members.filter((each) => each.id !== id).map(({ name, linked, round_trip }) => {
    const state = !linked ? "down" : round_trip === null ? "up" : `${number(1000 * round_trip)} ms`;
    return [`Link to ${name}`, state, linked ? "" : "critical"];
  });
  const own = facts([
    ["Checks a second", number(mean(rates.checks))],
    ["Entries behind", lag == null ? "unknown" : number(lag)],
    ["Storage", status.storage, status.storage === "ok" ? "" : "critical"],
    ["Certificate", days == null ? "none yet" : days < 0 ? "expired" : `${count(days, "day")} left`, days < 21 ? "warning" : ""],
    ["Version", product],
  ]);
  return links.length ? [own, facts(links)] : [own];
}

function showMembers(members) {
  const leader = members.find((each) => each.status?.role === "leader");
  show("members", ...members.map((member) => {
    const health = LEVELS[worst(overview.alarms.filter((each) => each.subject === member.name))];
    const [level, word, absence] = ABSENCES[member.state] ?? [health, health === "ok" ? "up" : health];
    return html("li", { class: absence ? "card absent" : "card" },
      html("div", { class: "heading" }, html("h3", {}, member.name), html("span", { class: `state ${level}` }, word)),
      html("p", {}, html("span", { class: member.role === "leader" ? "leader" : "" }, member.role), `${member.status?.arbiters.includes(member.name) ? ", arbiter" : ""} · ${member.address}`),
      ...(absence ? [html("p", {}, absence)] : memberDetails(member, leader)));
  }));
}

function showPlot(members) {
  const rates = members.map((each) => each.rates).filter(Boolean);
  const series = ["checks", "deferrals"].map((name) => {
    const counts = rates[0][name].map((_, n) => sum(rates.map((each) => each[name][n] ?? 0)));
    return { name, values: counts.slice(MEAN_SECONDS).map((_, n) => mean(counts, n + MEAN_SECONDS + 1)) };
  });
  const peak = Math.max(...series[0].values);
  const power = 10 ** Math.floor(Math.log10(Math.max(peak, 1)));
  const top = power * [1, 2, 3, 4, 6, 8, 10].find((each) => each * power >= peak);
  const width = series[0].values.length - 1;
  const grid = [0, 50, 100].flatMap((y) => [
    svg("line", { x2: "100%", y1: `${y}%`, y2: `${y}%` }),
    svg("text", { x: -8, y: `${y}%`, dy: 4, "text-anchor": "end" }, number(top * (1 - y / 100))),
  ]);
  const times = [4, 3, 2, 1, 0].map((ago) =>
    svg("text", { x: `${100 - 20 * ago}%`, y: "100%", dy: 20, "text-anchor": "middle" }, ago ? `−${ago} min` : "now"));
  const curves = series.map(({ name, values }) => {
    const points = values.map((value, x) => `${x},${(100 - (100 * value) / top).toFixed(1)}`).join(" ");
    return svg("g", { class: name }, svg("polygon", { points: `0,100 ${points} ${width},100` }), svg("polyline", { points }));
  });
  const label = `Checks and deferrals a second; at most ${number(peak)} checks`;
  show("plot", svg("svg", { width: "100%", height: 150, role: "img", "aria-label": label },
    svg("svg", { viewBox: `0 0 ${width} 100`, preserveAspectRatio: "none" }, ...curves), ...grid, ...times));
  show("rates", ...series.map(({ name, values }) =>
    html("span", { class: name }, html("b", {}, number(values.at(-1))), ` ${name} a second`)));
}

function showWaiting() {
  const wanted = byId("filter").value.trim().toLowerCase();
  const rows = (overview.waiting ?? []).filter((each) =>
    [each.sender, each.recipient, each.client, each.client_name].join(" ").toLowerCase().includes(wanted));
  const cell = (text, detail) => html("td", {}, text, html("small", {}, detail));
  const found = rows.length ? `${count(rows.length, "mail")} lately deferred and not passed since, newest first.` : `No listed mail ${wanted ? "matches" : "is waiting"}.`;
  const note = `${found} The list is complete for the last ${span(overview.waiting_seconds)}; to find older mail: raftcluster logs --all-nodes --sender ADDRESS`;
  show("waiting-note", overview.waiting ? note : "Not shown, because the setting privacy is on.");
  byId("waiting").hidden = !rows.length;
  show("waiting", html("table", {},
    html("thead", {}, html("tr", {}, ...["Sender", "Client", "Reason", "Last attempt"].map((name) => html("th", { scope: "col" }, name)))),
    html("tbody", {}, ...rows.map((each) => html("tr", {},
      cell(each.sender || "<>", `to ${each.recipient}`),
      cell(each.client, each.client_name),
      cell(REASONS[each.reason] ?? `Not decided: ${each.reason}`, each.seconds_left ? `may pass in ${span(each.seconds_left)}` : "awaiting a retry"),
      cell(`${span(each.age)} ago`, `at ${each.node}`))))));
}

function showOverview() {
  const { members } = overview;
  const own = members.find((each) => each.id === overview.node);
  if (!own) return showHeadline("warning", "Not a member yet", "This node has not received the list of members.");
  show("cluster", overview.cluster);
  show("updated", `seen from ${own.name} at ${clock(overview.time)}`);
  showSummary(own, members);
  showAlarms(members);
  showMembers(members);
  showPlot(members);
  showWaiting();
  byId("sign-in").hidden = true;
  byId("overview").hidden = byId("controls").hidden = false;
  byId("overview").classList.remove("stale");
}

async function showReport(button) {
  for (const each of document.querySelectorAll("[data-period]")) each.ariaPressed = each === button;
  show("report-note", "Reading the mail logs…");
  show("report");
  try {
    const text = await ask(`report/${button.dataset.period}`);
    if (button.ariaPressed !== "true" || !overview) return;
    const article = new DOMParser().parseFromString(text, "text/html").querySelector("article");
    article.querySelector("h1").remove();
    for (const heading of article.querySelectorAll("h2")) heading.setAttribute("aria-level", 3);
    show("report", article);
    show("report-note", "A report is kept for 5 minutes.");
  } catch (error) {
    show("report-note", `There is no report: ${error.message}`);
  }
}

// --- talking to the node

async function refresh() {
  const mine = ++round;
  clearTimeout(timer);
  if (overview && isPaused) return;
  try {
    const isDesk = sessionStorage.getItem("token")?.startsWith("desk-");
    const text = await ask(isDesk ? "desk/session" : "overview", { signal: AbortSignal.timeout(TIMEOUT_MS), values: isDesk && {} });
    if (mine !== round) return;
    if (isDesk) return openDesk(JSON.parse(text), () => signOut(EXPIRED));
    overview = JSON.parse(text);
    showOverview();
  } catch (error) {
    if (mine !== round) return;
    if (error instanceof Refused) {
      return signOut(sessionStorage.getItem("token") ? EXPIRED : "");
    }
    const since = overview ? ` Below is the state of ${clock(overview.time)}.` : "";
    showHeadline("critical", "This node does not answer", `Trying again; the page of another member may work.${since}`);
    byId("overview").classList.add("stale");
    console.warn(error);
  }
  timer = setTimeout(refresh, document.hidden ? BACKGROUND_MS : REFRESH_MS);
}

function signIn(linkOrToken) {
  clear();
  sessionStorage.setItem("token", linkOrToken.split("#token=").at(-1).trim().split(/\s/)[0]);
  refresh();
}

// Nothing stays of what a token has opened.
function clear() {
  round++;
  clearTimeout(timer);
  sessionStorage.removeItem("token");
  overview = null;
  closeDesk();
  for (const id of ["summary", "updated", "alarms", "members", "waiting", "report"]) show(id);
  show("cluster", (document.title = "raftcluster"));
  byId("overview").hidden = byId("controls").hidden = true;
}

function signOut(reason) {
  clear();
  show("refusal", reason);
  byId("sign-in").hidden = false;
  byId("token").focus();
}

// The token is in the link's fragment, which is sent to no server.
function start() {
  const { hash, pathname } = location;
  if (!hash.startsWith("#token=")) return refresh();
  history.replaceState(null, "", pathname);
  signIn(hash);
}

byId("sign-in").onsubmit = (event) => {
  event.preventDefault();
  signIn(byId("token").value);
  event.target.reset();
};
byId("pause").onclick = () => {
  isPaused = !isPaused;
  show("pause", isPaused ? "Resume" : "Pause");
  if (isPaused) byId("overview").classList.add("stale");
  refresh();
};
byId("sign-out").onclick = () => signOut("");
byId("filter").oninput = showWaiting;
for (const button of document.querySelectorAll("[data-period]")) button.onclick = () => showReport(button);
document.onvisibilitychange = () => overview && refresh();
window.onhashchange = start;
start();
