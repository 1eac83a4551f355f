// This script shows the members and the alarms, and signs in. The extensions add the rest: see parts.js.

import { Refused, ask, byId, count, html, number, show } from "./elements.js";
import { callParts, partFor } from "./parts.js";

const REFRESH_MS = 2000;
const BACKGROUND_MS = 30000; // The title of a hidden tab still tells the state.
const TIMEOUT_MS = 10000;
const EXPIRED = "This token has expired, was revoked, or is for another page. Each member’s status page has its own.";
const WITHDRAWN = "This link has expired or was withdrawn. Ask the administrator for a new one.";
const ELSEWHERE = "Trying again. The page of another member may work; its status needs a token from that host.";
const LEVELS = ["ok", "warning", "critical"];
const ABSENCES = {
  unlinked: ["critical", "unreachable", "This node has no link to it."],
  silent: ["warning", "no answer", "It is linked, but has not sent its status in time."],
};

let overview = null;
let isPaused = false;
let timer;
let round = 0; // An answer is dropped if another round has begun meanwhile.

// --- figures

const clock = (seconds) => new Date(1000 * seconds).toLocaleTimeString();
const worst = (alarms) => Math.max(0, ...alarms.map((each) => LEVELS.indexOf(each.level)));
const isObserver = (member) => member.role === "observer";
const observersLinked = (observers) =>
  `${observers.filter((each) => each.linked).length} of ${count(observers.length, "observer")} linked`;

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
  // During an ordinary election there is no alarm, and the headline stays as it is.
  if ((!leader || linked < quorum) && overview.alarms.length) {
    const detail = [`${votes}, ${quorum} needed.`, ...callParts("outageNote", own)].join(" ");
    return showHeadline("critical", linked < quorum ? "No quorum" : "No leader", detail);
  }
  const level = Math.max(worst(overview.alarms), members.every((each) => each.state === "up") ? 0 : 1);
  const spare = linked > quorum ? `${linked - quorum} may fail` : "one more failure loses the quorum";
  const headline = ["All is well", "Working, but needs attention", "Needs attention now"][level];
  const observers = members.filter(isObserver);
  const observing = observers.length ? ` ${observersLinked(observers)}.` : "";
  const detail = leader && linked >= quorum ? `${leader.name} leads. ${votes}: ${spare}.` : `No leader yet. ${votes}.`;
  showHeadline(LEVELS[level], headline, detail + observing);
}

// A text of the node has its commands in backticks.
const withCode = (text) => text.split(/`([^`]+)`/).map((part, n) => (n % 2 ? html("code", {}, part) : part));

function showAlarms(members) {
  const advice = new Set(members.flatMap((each) => each.status?.warnings ?? []));
  const alarms = [...overview.alarms, ...[...advice].map((text) => ({ level: "advice", text }))];
  // The remedy for a lost quorum covers all the members that are down.
  const covered = alarms.some((each) => each.code === "no-quorum") ? ["member-down"] : [];
  byId("alarms-card").hidden = !alarms.length;
  show(
    "alarms",
    ...alarms.map(({ level, code, text, remedy }) =>
      html(
        "li",
        {},
        html("span", { class: `state ${level}` }, level),
        html(
          "div",
          {},
          ...withCode(text),
          remedy && !covered.includes(code) ? html("p", {}, "Remedy: ", ...withCode(remedy)) : "",
        ),
      ),
    ),
  );
}

function facts(rows) {
  return html(
    "dl",
    {},
    ...rows.flatMap(([name, value, level = ""]) => [html("dt", {}, name), html("dd", { class: level }, value)]),
  );
}

function memberDetails(member, leader) {
  const { id, status, product } = member;
  const days = status.certificate_days;
  const lag = leader?.status.members.find((each) => each.id === id)?.trails_by;
  const links = status.members
    .filter((each) => each.id !== id && !isObserver(each))
    .map(({ name, linked, round_trip }) => {
      const state = !linked ? "down" : round_trip === null ? "up" : `${number(1000 * round_trip)} ms`;
      return [`Link to ${name}`, state, linked ? "" : "critical"];
    });
  const own = facts([
    ...callParts("memberFacts", member, overview).flat(),
    ["Entries behind", lag == null ? "unknown" : number(lag)],
    ["Storage", status.storage, status.storage === "ok" ? "" : "critical"],
    [
      "Certificate",
      days == null ? "none yet" : days < 0 ? "expired" : `${count(days, "day")} left`,
      days < 21 ? "warning" : "",
    ],
    ["Version", product],
  ]);
  return links.length ? [own, facts(links)] : [own];
}

// There may be dozens of observers, so they share one card, with a line for each.
function observersCard(observers) {
  const lines = observers.map(({ name, state, status }) => {
    const [level, word] = ABSENCES[state] ?? [];
    const codes = status?.cluster_alarms.filter((each) => each.subject === name).map((each) => each.code) ?? [];
    return [name, word ?? (codes.join(", ") || "up"), (word ? level !== "ok" : codes.length) ? "warning" : ""];
  });
  const heading = html("div", { class: "heading" }, html("h3", {}, "Observers"));
  return html("li", { class: "card" }, heading, html("p", {}, observersLinked(observers)), facts(lines));
}

function showMembers(members) {
  const leader = members.find((each) => each.status?.role === "leader");
  const observers = members.filter(isObserver);
  const withCard = members.filter((each) => !isObserver(each) || each.id === overview.node);
  show(
    "members",
    ...withCard.map((member) => {
      const health = LEVELS[worst(overview.alarms.filter((each) => each.subject === member.name))];
      const [level, word, absence] = ABSENCES[member.state] ?? [health, health === "ok" ? "up" : health];
      return html(
        "li",
        { class: absence ? "card absent" : "card" },
        html("div", { class: "heading" }, html("h3", {}, member.name), html("span", { class: `state ${level}` }, word)),
        html(
          "p",
          {},
          html("span", { class: member.role === "leader" ? "leader" : "" }, member.role),
          `${member.status?.arbiters.includes(member.name) ? ", arbiter" : ""} · ${member.address}`,
        ),
        ...(absence ? [html("p", {}, absence)] : memberDetails(member, leader)),
      );
    }),
    ...(observers.length ? [observersCard(observers)] : []),
  );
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
  callParts("showOverview", overview);
  byId("sign-in").hidden = true;
  byId("overview").hidden = false;
  byId("controls").hidden = false;
  byId("overview").classList.remove("stale");
}

// The view of an extension takes the place of the overview.
function showView(part, session) {
  show("summary");
  byId("sign-in").hidden = true;
  byId("pause").hidden = true;
  byId("controls").hidden = false;
  part.openView(session, () => signOut(WITHDRAWN));
}

// --- talking to the node

async function refresh() {
  const mine = ++round;
  clearTimeout(timer);
  if (overview && isPaused) return;
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const part = partFor(sessionStorage.getItem("token"));
    const text = await (part ? part.askSession(signal) : ask("overview", { signal }));
    if (mine !== round) return;
    if (part) return showView(part, JSON.parse(text));
    overview = JSON.parse(text);
    showOverview();
  } catch (error) {
    if (mine !== round) return;
    if (error instanceof Refused) {
      const token = sessionStorage.getItem("token");
      return signOut(partFor(token) ? WITHDRAWN : token ? EXPIRED : "");
    }
    const since = overview ? ` Below is the state of ${clock(overview.time)}.` : "";
    showHeadline("critical", "This node does not answer", ELSEWHERE + since);
    byId("overview").classList.add("stale");
    console.warn(error);
  }
  timer = setTimeout(refresh, document.hidden ? BACKGROUND_MS : REFRESH_MS);
}

function setPaused(value) {
  isPaused = value;
  show("pause", isPaused ? "Resume" : "Pause");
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
  setPaused(false);
  callParts("clear");
  for (const id of ["summary", "updated", "alarms", "members"]) show(id);
  show("cluster", (document.title = "raftcluster"));
  byId("overview").hidden = true;
  byId("controls").hidden = true;
  byId("pause").hidden = false;
}

function signOut(reason) {
  clear();
  show("refusal", reason);
  byId("sign-in-hint").hidden = reason === WITHDRAWN; // The holder of such a link has no shell.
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
  setPaused(!isPaused);
  if (isPaused) {
    showHeadline("", "Paused", `Below is the state of ${clock(overview.time)}.`);
    byId("overview").classList.add("stale");
  }
  refresh();
};
byId("sign-out").onclick = () => signOut("");
document.onvisibilitychange = () => overview && refresh();
window.onhashchange = start;
start();
