// This script runs the help desk. Senders write nearly all that it shows, so every value is a text node.

import { Refused, addressText, ask, byId, count, html, show } from "./elements.js";
import { addPart } from "./parts.js";

const ROWS = 100; // A search pauses after as many.
const BOT_ROWS = 1000; // Bots have their own limit, so that they do not end a search before it finds the missing mail.
const CLIENT_KINDS = ["server", "unknown", "bot"];
const NAME_CHARACTERS = 60; // A longer name in a From header is cut, so that it cannot push the address out of sight.
const NO_ANSWER = "The server does not answer. Search again in a minute to see where the mail is.";
const UNREAD = "This server cannot read the headers of some mails, so it has searched only their envelopes.";
const SPF_MEANINGS = {
  fail: "the sender’s domain does not allow this computer to send its mail",
  softfail: "the sender’s domain does not expect its mail from this computer",
  none: "the sender’s domain does not say which computers may send its mail",
  neutral: "the sender’s domain neither allows nor forbids this computer",
  permerror: "the sender’s domain has a mistake in its list of allowed computers",
  temperror: "the sender’s domain could not be asked at that moment",
};
const LISTS = {
  held: { makeRow: heldRow, label: "Release", done: "released", warning: "Released spam cannot be recalled." },
  waiting: { makeRow: waitingRow, label: "Let through", done: "let through", warning: "Each sender passes for a day." },
};

// This maps the checkbox of a row to its `mail`, and to `act`, which does what the row's button does. That resolves to
// "done", "failed" (certainly not done), "uncertain" or "asks" (not tried, because it needs a confirmation).
const controls = new WeakMap();
// While the selected mails of a list are worked off, this maps the list to the controller that stops it.
const runs = new Map();
// This maps a list to the number of mails that its last question was about.
const askedAbout = new Map();

let onRefused;
let search = new AbortController();

const moment = (ms) => new Date(ms).toLocaleString([], { dateStyle: "medium", timeStyle: "short" });
const exactMoment = (ms) => new Date(ms).toLocaleString([], { dateStyle: "medium", timeStyle: "medium" });
const isBot = (mail) => mail.client_kind === "bot";
const failsSpf = ({ spf }) => spf === "fail" || spf === "softfail";
const isBroken = (error) => ["TypeError", "SyntaxError", "TimeoutError"].includes(error.name);
const isUncertain = (error) => ["outcome-unknown", "in-progress"].includes(error.code);

async function call(name, values, signal) {
  try {
    return JSON.parse(await ask(`desk/${name}`, { values, signal }));
  } catch (error) {
    if (error instanceof Refused) onRefused();
    throw isBroken(error) ? Object.assign(new Error(NO_ANSWER), { code: "outcome-unknown" }) : error;
  }
}

// --- rows

// `request` has the name and the values of the call that the row's button makes. Without one, the row has no button.
// With a `caution`, the row cannot be selected, and its button shows that text and asks before it acts.
function row(list, mail, { heading = "", addresses, facts, request, caution, more = [] }) {
  const outcome = html("p", { role: "status", tabindex: -1 });
  const note = html("p", { class: "attempt warning" }, mail.attempt ? attemptText(mail.attempt) : "");
  const choice = html("div", { class: "choice" });
  const action = html("div", { class: "action" });
  if (mail.state) action.append(html("span", { class: mail.is_done ? "ok" : "" }, mail.state));
  else if (request) addControls(list, mail, request, caution, { choice, action, outcome, note });
  else if (mail.malware) action.append("Only the administrator can release it");
  else action.append("Only a server with the quarantine can release it");
  const terms = addresses.flatMap(([name, value]) => [html("dt", {}, name), html("dd", {}, addressText(value))]);
  return html(
    "li",
    { class: "mail" },
    choice,
    html("div", { class: "about" }, heading, html("dl", {}, ...terms)),
    html("div", { class: "facts" }, ...facts),
    action,
    outcome,
    note,
    ...more,
  );
}

function addControls(list, mail, [name, values], caution, { choice, action, outcome, note }) {
  const { label } = LISTS[list];
  const which = `from ${mail.from_header || envelopeSender(mail)} to ${mail.recipient}`;
  const box = html("input", { type: "checkbox", "aria-label": `Select: ${which}` });
  const button = html("button", { "aria-label": `${label}: ${which}` });
  const confirm = (question, then) => askFirst(question, `${label} anyway`, button, outcome, then);
  const say = (level, text) => {
    outcome.className = level;
    outcome.textContent = text;
  };
  const showAttempt = (attempt) => {
    const isGuarded = caution || attempt || mail.banned;
    mail.attempt = attempt;
    note.textContent = attempt ? attemptText(attempt) : "";
    button.className = isGuarded ? "guarded" : "";
    button.textContent = isGuarded ? `${label}…` : label;
  };
  const send = async (confirmed) => {
    button.ariaDisabled = true;
    say("", "One moment…");
    try {
      const done = await call(name, { ...values, ...confirmed });
      // The server decides whether a release needs a confirmation, because the row may be out of date.
      if (done.confirm) {
        if (done.attempt?.claims !== mail.attempt?.claims || done.confirm.banned) box.checked = false;
        showAttempt(done.attempt);
        confirm(releaseQuestion(done), () => act(done.confirm));
        return "asks";
      }
      say("ok", done.text);
      if (document.activeElement === button) outcome.focus();
      button.replaceWith(html("span", { class: "ok" }, done.state));
      box.remove();
      note.remove();
      return "done";
    } catch (error) {
      // Only a mail that has certainly not been sent stays selected for the next try.
      if (isUncertain(error)) box.checked = false;
      say(isUncertain(error) ? "warning" : "critical", error.message);
      if (list === "held" && error.message !== NO_ANSWER)
        showAttempt((await call("attempt", values).catch(() => mail)).attempt);
      return isUncertain(error) ? "uncertain" : "failed";
    } finally {
      button.ariaDisabled = !button.isConnected;
      showSelection(list);
    }
  };
  // A bulk release joins the request that a click has begun.
  let request;
  const act = (confirmed) => (request = button.ariaDisabled === "true" ? request : send(confirmed));
  controls.set(box, { mail, act });
  showAttempt(mail.attempt);
  action.append(button);
  button.onclick = ({ detail: clicks }) => {
    // A question vanishes at the first click of a double click, so the second may hit the button of any row.
    if (clicks > 1 || button.ariaDisabled === "true") return;
    if (caution) confirm(caution, act);
    else act();
  };
  if (caution || mail.banned) return;
  box.onchange = () => showSelection(list);
  choice.append(html("label", {}, box));
}

function withdrawQuestion(area) {
  area.replaceChildren();
  area.className = "";
}

// Shows `question` in `area`, and calls `act` after a click on `consent`. The focus then returns to `button`.
function askFirst(question, consent, button, area, act) {
  const cancel = html("button", { class: "primary" }, "Cancel");
  const proceed = html("button", {}, consent);
  cancel.onclick = () => {
    withdrawQuestion(area);
    button.focus();
  };
  proceed.onclick = () => {
    withdrawQuestion(area);
    button.focus();
    act();
  };
  area.className = "caution";
  area.replaceChildren(html("span", {}, question), cancel, proceed);
  cancel.focus();
}

// The `sender` of deferred mail is the greylist's form of the address, without its numbers and tags.
const envelopeSender = (mail) => mail.logged_sender || mail.sender || "no address (a bounce)";

const attemptText = ({ caution, author, time }) => `${caution} (${author || "an administrator"}, ${moment(time)})`;

function releaseQuestion({ attempt, confirm }) {
  const sentences = attempt ? [attemptText(attempt), "Send it again only if the recipient does not have it."] : [];
  if (confirm.banned) sentences.push("This mail has an attachment that your site forbids, such as a program.");
  return sentences.join(" ");
}

function heldRow(mail) {
  const [, name, address] = mail.from_header.match(/^(.*?)\s*<([^<>]*)>$/s) ?? [];
  const letters = [...(name ?? "")];
  const isLong = letters.length > NAME_CHARACTERS;
  const from = isLong ? `${letters.slice(0, NAME_CHARACTERS).join("")}… <${address}>` : mail.from_header;
  const addresses = from ? [["From", from]] : [];
  if (!mail.sender || (address ?? from) !== mail.sender) addresses.push(["Envelope", envelopeSender(mail)]);
  addresses.push(["To", mail.recipient]);
  if (mail.original) addresses.push(["Via", mail.original]);

  const text = html("pre", { tabindex: 0 }, "One moment…");
  const id = html("small", {}, `Id for the administrator: ${mail.id}`);
  const headers = html("details", {}, html("summary", {}, "Headers"), id, text);
  headers.ontoggle = async () => {
    if (headers.open)
      text.textContent = (await call("headers", { id: mail.id }).catch((error) => ({ text: error.message }))).text;
  };

  const danger = mail.malware ? "Malware" : mail.banned ? "Forbidden attachment" : "";
  const mark = danger && html("strong", { class: "malware" }, danger);
  const noReason = mail.malware === null ? "not known at this server" : "no known filter has said why";
  return row("held", mail, {
    heading: html("h3", {}, mark, html("bdi", {}, mail.subject || "(no subject)")),
    addresses,
    facts: [
      moment(mail.time),
      html("small", {}, `at ${mail.node}, ${Math.ceil(mail.size / 1000)} kB`),
      html("small", { class: "why" }, html("b", {}, "Why: "), html("bdi", {}, mail.why || noReason)),
    ],
    request: mail.malware || mail.can_release === false ? null : ["release", { id: mail.id, number: mail.number }],
    more: [headers],
  });
}

function waitingRow(mail) {
  const addresses = [
    ["Sender", envelopeSender(mail)],
    ["To", mail.recipient],
  ];
  const { outcome } = mail;
  const isOverdue = !mail.passed && mail.advice;
  // Green would suggest that passed mail has arrived, and greylisting does not know that.
  const shown = { ...mail, is_done: mail.is_done && !mail.passed, state: mail.state === outcome ? "" : mail.state };
  const mark = isBot(mail) ? html("strong", { class: "bot" }, "Likely bot") : "";
  const forged = failsSpf(mail) ? html("strong", { class: "forged" }, "May be forged") : "";
  const similar = mail.sender.includes("#") ? " (or with other numbers in that address)" : "";
  const caution =
    (failsSpf(mail) ? `The sender’s domain does not allow this computer to send its mail (SPF ${mail.spf}). ` : "") +
    (mail.has_unrelated_clients ? "These computers have unrelated names, so one of them may be a forger. " : "") +
    `This lets every computer in ${mail.network} send as ${envelopeSender(mail)}${similar} to all your users ` +
    "without a wait, even if that address is forged. Greylisting then remembers them. " +
    "For a day, other forgers may pass, too. Do this only if the sender confirms that the computer is theirs.";
  return row("waiting", shown, {
    heading: html("h3", { class: isOverdue ? "warning" : "" }, mark, forged, outcome),
    addresses,
    facts: [attemptTable(mail), ...spfNotes(mail)],
    caution: mail.client_kind === "server" && !mail.has_unrelated_clients && !failsSpf(mail) ? "" : caution,
    request: mail.state ? null : ["let-through", { key: mail.key }],
    more: mail.advice ? [html("p", { class: "advice" }, mail.advice)] : [],
  });
}

// Explains the SPF results that look alarming. None of them proves a forgery, because forwarded mail can fail, too.
function spfNotes({ history = [] }) {
  return Object.entries(SPF_MEANINGS)
    .filter(([result]) => history.some(({ spf }) => spf === result))
    .map(([result, meaning]) => html("small", {}, `SPF ${result}: ${meaning}. The mail may be real or forged.`));
}

function attemptTable(mail) {
  const { history } = mail;
  const rows = history.map(({ time, host, client, client_name: name, sender, spf, answer }) => {
    const shownName = name === "unknown" ? "no name" : name || "name not known";
    const address = host ? client : `network ${client}`;
    const origin = [html("bdi", {}, shownName), " ", html("span", {}, address)];
    if (spf) origin.push(" ", html("b", { class: failsSpf({ spf }) ? "critical" : "" }, `SPF\u00a0${spf}`));
    if (sender && sender !== mail.logged_sender) origin.push(html("small", {}, "as ", html("bdi", {}, sender)));
    return html(
      "tr",
      {},
      html("td", {}, exactMoment(time)),
      html("td", {}, ...origin),
      html("td", {}, html("b", {}, answer), host ? ` at ${host}` : ""),
    );
  });
  if (mail.omitted) rows.splice(1, 0, html("tr", {}, html("td", { colspan: 3 }, count(mail.omitted, "more attempt"))));
  const head = html("tr", {}, ...["Attempt", "Sent from", "Answer"].map((name) => html("th", { scope: "col" }, name)));
  return html("table", { class: "attempts" }, html("thead", {}, head), html("tbody", {}, ...rows));
}

// --- acting on many

const boxes = (list) => [...byId(`${list}-mails`).querySelectorAll("input")];
const selected = (list) => boxes(list).filter((box) => box.checked);

function showSelection(list) {
  const all = boxes(list).length;
  const chosen = selected(list).length;
  if (askedAbout.get(list) !== chosen) withdrawQuestion(byId(`${list}-question`));
  byId(`${list}-selection`).hidden = all < 2 && !chosen && !byId(`${list}-outcome`).textContent;
  byId(`${list}-all`).checked = chosen > 0 && chosen === all;
  byId(`${list}-all`).indeterminate = chosen > 0 && chosen < all;
  byId(`${list}-act`).ariaDisabled = !chosen && !runs.has(list);
  show(`${list}-act`, runs.has(list) ? "Stop" : `${LISTS[list].label} ${chosen ? `${chosen} ` : ""}selected`);
}

function askAboutSelected(list) {
  if (runs.has(list)) return runs.get(list).abort();
  const chosen = selected(list);
  if (!chosen.length) return;
  const { label, warning } = LISTS[list];
  const mails = chosen.map((box) => controls.get(box).mail);
  const recipients = [...new Set(mails.map((mail) => mail.recipient.toLowerCase()))];
  const whom = recipients.length > 1 ? `${recipients.length} different recipients` : recipients[0];
  const what = `${label} ${count(chosen.length, "mail")}`;
  const attempts = mails.map((mail) => mail.attempt).filter(Boolean);
  const earlier = [...Map.groupBy(attempts, (attempt) => attempt.caution)].map(
    ([caution, some]) => `\n${count(some.length, "mail")}: ${caution}`,
  );
  // The consent covers the attempts that the question names. The server asks again about any later one.
  const consents = new Map(chosen.map((box, n) => [box, mails[n].attempt && { claims: mails[n].attempt.claims }]));
  const question = `${what} to ${whom}? ${warning}${earlier.join("")}`;
  askedAbout.set(list, chosen.length);
  askFirst(question, what, byId(`${list}-act`), byId(`${list}-question`), () => actOn(list, consents));
}

// The mails are taken one by one, so each row shows its own outcome.
async function actOn(list, consents) {
  const run = new AbortController();
  const { signal: searchSignal } = search;
  const say = (level, text) => searchSignal.aborted || show(`${list}-outcome`, html("span", { class: level }, text));
  const outcomes = { done: 0, failed: 0, uncertain: 0, asks: 0 };
  let tried = 0;
  runs.set(list, run);
  for (const [box, consent] of consents) {
    if (run.signal.aborted || searchSignal.aborted) break;
    if (!box.checked) continue;
    say("", `${++tried} of ${consents.size}…`);
    showSelection(list);
    outcomes[await controls.get(box).act(consent)]++;
  }
  runs.delete(list);
  const { done, failed, uncertain, asks } = outcomes;
  const sentences = [
    // With uncertain outcomes, "0 of 2 released" would claim that none has arrived.
    [done || !uncertain, `${done} of ${consents.size} ${LISTS[list].done}.`],
    [uncertain, `${uncertain} uncertain: may have been ${LISTS[list].done}.`],
    [failed, `${failed} not ${LISTS[list].done}: see below.`],
    [asks, `${asks} to be confirmed below.`],
    [consents.size - tried, `${consents.size - tried} not tried.`],
  ].flatMap(([applies, sentence]) => (applies ? [sentence] : []));
  say(failed ? "critical" : uncertain || asks ? "warning" : "ok", sentences.join(" "));
  showSelection(list);
}

// --- searching

// Rows that stay are not moved, so that they keep the focus while the search goes on.
function place(list, rows) {
  for (const each of [...list.children]) if (!rows.includes(each)) each.remove();
  rows.forEach((each, n) => list.children[n] === each || list.insertBefore(each, list.children[n] ?? null));
}

function showMails(list, mails) {
  const rows = (some) => some.map((each) => (each.element ??= LISTS[list].makeRow(each)));
  if (list === "held") return place(byId("held-mails"), rows(mails));
  for (const kind of CLIENT_KINDS)
    place(byId(`waiting-${kind}`), rows(mails.filter((each) => each.client_kind === kind)));
  show("waiting-bot-count", `${count(mails.filter(isBot).length, "mail")} from likely spam bots`);
}

// `searched` has the time back to which each host's log was read, or 0 for a whole log.
function showCoverage(searched = {}) {
  const hosts = Object.entries(searched).map(([host, since]) =>
    html("span", {}, html("b", {}, host), since ? ` back to ${moment(since)}` : " in full"),
  );
  show("waiting-searched", ...(hosts.length ? [html("span", {}, "Logs searched:"), ...hosts] : []));
}

function summary(terms, mails, isComplete) {
  const isEverything = !terms.address && !terms.subject;
  const bots = mails.filter(isBot).length;
  const shown = count(mails.length, "mail") + (bots ? ` (${bots} from likely bots)` : "");
  if (!isComplete) return isEverything ? `The newest ${mails.length}.` : `${shown} so far; there may be more.`;
  if (mails.length) return `${shown}.`;
  return isEverything ? "No mail is held." : "None found.";
}

// A row replaces the earlier one about its mail, and one without addresses withdraws it. An unchanged row is ignored, so
// that a click's outcome stays.
function merge({ found }, mail) {
  const text = JSON.stringify(mail);
  if (text !== found.get(mail.mail)?.text) found.set(mail.mail, { ...mail, text });
}

// Returns the sentences that say what a search has left out so far.
function gaps(list, state) {
  if (list === "held") return state.after ? ["Older held mail is not searched yet."] : [];
  const sentences = state.hasSubject ? ["The subject was not searched here: it is not known while a mail waits."] : [];
  if (state.after)
    sentences.push("Recent mail comes first. The rest is not all searched yet, so a mail may still be missing.");
  const hosts = [...state.withoutLog].join(", ");
  if (hosts) sentences.push(`The mail log of ${hosts} cannot be read, so attempts at that host are missing here.`);
  return sentences;
}

function newState(hasSubject) {
  return { found: new Map(), after: "", unread: 0, withoutLog: new Set(), hasSubject };
}

// The node answers in parts. `state` has what they have brought so far.
async function find(list, terms, signal, state) {
  const id = `${list}-mails`;
  const mails = () => [...state.found.values()].filter((each) => each.recipient).sort((a, b) => b.time - a.time);
  const note = (level, text) => show(`${id}-note`, html("span", { class: level }, text));
  const progress = byId(`${list}-progress`);
  const bots = () => mails().filter(isBot).length;
  const others = () => mails().length - bots();
  const enough = { bots: bots() + BOT_ROWS, others: others() + ROWS };
  byId(`${list}-card`).hidden = false;
  byId(`${id}-more`).hidden = true;
  note("", "Searching…");
  try {
    let part;
    do {
      part = await call(list, { ...terms, after: state.after }, signal);
      for (const each of part.mails) merge(state, each);
      state.after = part.next;
      state.unread += part.unread;
      for (const name of part.without_log) state.withoutLog.add(name);
      show(`${list}-gaps`, gaps(list, state).join(" "));
      showMails(list, mails());
      if (list === "waiting") {
        showCoverage(part.searched);
        byId("waiting-none").hidden = Boolean(state.after) || others() > 0;
        if (!state.after && !others()) byId("waiting-bots").open = true;
      }
      showSelection(list);
      progress.value = part.progress;
      progress.hidden = false;
      note("", `Searching… ${Math.floor(100 * part.progress)} %`);
    } while (state.after && others() < enough.others && bots() < enough.bots);
    const warning = `${part.warning} ${state.unread ? UNREAD : ""}`.trim();
    note(warning ? "warning" : "", `${summary(terms, mails(), !state.after)} ${warning}`);
  } catch (error) {
    if (signal.aborted) return;
    note("critical", error.message);
  }
  progress.hidden = true;
  byId(`${id}-more`).hidden = !state.after;
  byId(`${id}-more`).onclick = () => find(list, terms, signal, state);
}

function reset() {
  search.abort();
  search = new AbortController();
  showCoverage();
  byId("waiting-bots").open = false;
  byId("waiting-none").hidden = true;
  for (const list of Object.keys(LISTS)) {
    showMails(list, []);
    show(`${list}-outcome`);
    show(`${list}-gaps`);
    showSelection(list);
    byId(`${list}-mails-more`).onclick = null;
    byId(`${list}-progress`).hidden = true;
    byId(`${list}-card`).hidden = true;
  }
}

// With an empty form this shows the newest held mail. Waiting mail has no order and no subject, so it needs an address.
function startSearch() {
  reset();
  const address = byId("address").value.trim();
  const subject = byId("subject").value.trim();
  find("held", { address, subject }, search.signal, newState(subject !== ""));
  if (address) find("waiting", { address }, search.signal, newState(subject !== ""));
  byId("waiting-unsearched").hidden = address !== "";
}

function openDesk({ cluster, name }, refused) {
  onRefused = refused;
  show("cluster", (document.title = `Help desk · ${cluster}`));
  show("updated", `signed in as ${name}`);
  byId("desk").hidden = false;
  byId("address").focus();
  startSearch();
}

function closeDesk() {
  reset();
  byId("search").reset();
  byId("desk").hidden = true;
}

addPart({
  scope: "desk",
  askSession: (signal) => ask("desk/session", { signal, values: {} }),
  openView: openDesk,
  clear: closeDesk,
});
byId("sign-in-hint").append(" For the help desk, ask the mail administrator for a link.");
byId("search").onsubmit = (event) => {
  event.preventDefault();
  startSearch();
};
for (const list of Object.keys(LISTS)) {
  byId(`${list}-act`).onclick = () => askAboutSelected(list);
  byId(`${list}-all`).onchange = ({ target }) => {
    for (const box of boxes(list)) box.checked = target.checked;
    showSelection(list);
  };
}
