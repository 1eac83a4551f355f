// This script adds the rates of checks and the waiting senders to the status page.

import { addressText, byId, count, html, number, show, span, svg } from "./elements.js";
import { addPart } from "./parts.js";

const MEAN_SECONDS = 10;
// `early` is not always a retry: a deferred sender tries the next MX host at once.
const REASONS = { new: "First attempt", early: "Delay not over" };

let overview = null;

const sum = (values) => values.reduce((a, b) => a + b, 0);
const mean = (counts, end = counts.length) => sum(counts.slice(end - MEAN_SECONDS, end)) / MEAN_SECONDS;
const total = (counts) => sum(counts.slice(MEAN_SECONDS));
// With less than a check a second, the present rate is mostly zero. The count of five minutes says more then.
// The whole cluster decides, so that all figures on the page have the same unit.
function isQuiet(members) {
  const checks = members.filter((each) => each.rates).map((each) => each.rates.checks);
  return sum(checks.map(total)) < checks[0].length - MEAN_SECONDS;
}

function checksFact(checks, members) {
  return isQuiet(members) ? ["Checks in 5 minutes", number(total(checks))] : ["Checks a second", number(mean(checks))];
}

function showPlot(members) {
  const rates = members.map((each) => each.rates).filter(Boolean);
  const series = ["checks", "deferrals"].map((name) => {
    const counts = rates[0][name].map((_, n) => sum(rates.map((each) => each[name][n] ?? 0)));
    return { name, counts, values: counts.slice(MEAN_SECONDS).map((_, n) => mean(counts, n + MEAN_SECONDS + 1)) };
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
    svg("text", { x: `${100 - 20 * ago}%`, y: "100%", dy: 20, "text-anchor": "middle" }, ago ? `−${ago} min` : "now"),
  );
  const curves = series.map(({ name, values }) => {
    const points = values.map((value, x) => `${x},${(100 - (100 * value) / top).toFixed(1)}`).join(" ");
    return svg(
      "g",
      { class: name },
      svg("polygon", { points: `0,100 ${points} ${width},100` }),
      svg("polyline", { points }),
    );
  });
  const label = `Checks and deferrals a second; at most ${number(peak)} checks`;
  show(
    "plot",
    svg(
      "svg",
      { width: "100%", height: 150, role: "img", "aria-label": label },
      svg("svg", { viewBox: `0 0 ${width} 100`, preserveAspectRatio: "none" }, ...curves),
      ...grid,
      ...times,
    ),
  );
  const showsTotals = isQuiet(members);
  byId("plot-unit").hidden = !showsTotals;
  const figures = series.map(({ name, counts, values }) => {
    const [figure, unit] = showsTotals ? [total(counts), "in 5 minutes"] : [values.at(-1), "a second"];
    const noun = figure === 1 ? name.slice(0, -1) : name;
    return html("span", { class: name }, html("b", {}, number(figure)), ` ${noun} ${unit}`);
  });
  show("rates", ...figures);
}

function showWaiting() {
  const wanted = byId("filter").value.trim().toLowerCase();
  const rows = (overview.waiting ?? []).filter((each) =>
    [each.sender, each.recipient, each.client, each.client_name].join(" ").toLowerCase().includes(wanted),
  );
  const cell = (text, detail) => html("td", {}, text, html("small", {}, detail));
  const found = rows.length
    ? `${count(rows.length, "mail")} recently deferred and not passed since, newest first.`
    : `No listed mail ${wanted ? "matches" : "is waiting"}.`;
  const silent = overview.members.filter((each) => !each.rates).map((each) => each.name);
  const gap = silent.length ? `, except for mail at ${silent.join(", ")}` : "";
  const note =
    `${found} The list is complete for the last ${span(overview.waiting_seconds)}${gap}; ` +
    "to find older mail: raftcluster logs --all-nodes --sender ADDRESS";
  show("waiting-note", overview.waiting ? note : "Not shown, because the setting privacy is on.");
  byId("waiting").hidden = !rows.length;
  show(
    "waiting",
    html(
      "table",
      {},
      html(
        "thead",
        {},
        html(
          "tr",
          {},
          ...["Sender", "Client", "Reason", "Last attempt"].map((name) => html("th", { scope: "col" }, name)),
        ),
      ),
      html(
        "tbody",
        {},
        ...rows.map((each) =>
          html(
            "tr",
            {},
            cell(addressText(each.sender || "<>"), addressText(`to ${each.recipient}`)),
            cell(each.client, each.client_name),
            cell(
              REASONS[each.reason] ?? `Not decided: ${each.reason}`,
              each.seconds_left ? `may pass in ${span(each.seconds_left)}` : "awaiting a retry",
            ),
            cell(`${span(each.age)} ago`, `at ${each.node}`),
          ),
        ),
      ),
    ),
  );
}

addPart({
  showOverview(latest) {
    overview = latest;
    showPlot(overview.members);
    showWaiting();
  },
  memberFacts: ({ rates }, { members }) => (rates ? [checksFact(rates.checks, members)] : []),
  outageNote: (own) => `The setting on_unavailable decides whether mail passes at ${own.name}.`,
  clear() {
    overview = null;
    show("waiting");
  },
});
byId("filter").oninput = showWaiting;
