"""Renders the report as one HTML page with plots. The page has no scripts and loads no resources.

It is built as an element tree, whose serializer escapes all text and attributes, so markup is never concatenated with a
value. All styles are scoped to the class `greylist-report`, and there are no ids, so another page can embed it.
"""

import math
from collections.abc import Mapping, Sequence
from typing import Final
from xml.etree.ElementTree import Element, SubElement, tostring

from raftcluster.mail.report.rows import OUTCOMES, Counts, GreylistReport, Outcome
from raftcluster.mail.report.tables import LABELS, ReportTable, duration, report_tables, share

Bars = Sequence[tuple[str, str, Mapping[Outcome, int]]]

TITLE: Final = "Greylisting report"
POLICY: Final = "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'"
PLOT_HEIGHT: Final = 180
AXIS_LABELS: Final = 7
STYLE: Final = """
& { --paper: #fff; --ink: #1c2330; --dim: #596375; --rule: #dde1e8; --card: #f5f7fa;
  --at_once: #a3b4c8; --delayed: #e08a00; --waiting: #c9a0dc; --stopped: #0a74b8;
  background: var(--paper); color: var(--ink); font: 15px/1.5 system-ui, sans-serif;
  padding: 1.5em max(1em, 50% - 40em) }
@media screen and (prefers-color-scheme: dark) {
  & { --paper: #121212; --ink: #e6e9ef; --dim: #a0a9b8; --rule: #333944; --card: #1c1f25;
    --at_once: #55667c; --delayed: #f0a530; --waiting: #b07cc9; --stopped: #4db1f0 } }
& h1 { font-size: 1.7em; margin: 0 }
& h2 { font-size: 1.1em; margin: 2em 0 .3em }
& p { color: var(--dim); margin: .2em 0 }
& .warning { color: var(--ink); border: 1px solid var(--delayed); border-radius: 6px;
  margin: .8em 0; padding: .5em 1em }
& .cards { display: grid; grid-template-columns: repeat(auto-fit, minmax(10em, 1fr)); gap: 1em; margin: 1.4em 0 }
& .cards div { background: var(--card); border-top: 5px solid var(--colour); border-radius: 6px; padding: .7em 1em }
& .cards b { display: block; font-size: 1.9em; line-height: 1.3 }
& .plots { display: grid; grid-template-columns: repeat(auto-fit, minmax(min(28em, 100%), 1fr)); column-gap: 2.5em }
& .key { display: inline-block; font-size: .87em; margin-right: 1.2em }
& .key::before { content: ""; display: inline-block; width: .8em; height: .8em; margin-right: .4em;
  background: var(--colour) }
& .at_once { --colour: var(--at_once) }
& .delayed { --colour: var(--delayed) }
& .waiting { --colour: var(--waiting) }
& .stopped { --colour: var(--stopped) }
& svg { display: block; overflow: visible; margin: 1.2em 0 0 3.6em; width: calc(100% - 3.6em) }
& rect { fill: var(--colour) }
& g:hover { opacity: .75 }
& line { stroke: var(--rule) }
& text { fill: var(--dim); font-size: clamp(8px, 2.2vw, 11px); text-anchor: middle }
& text.count { text-anchor: end }
& .table { overflow-x: auto }
& table { border-collapse: collapse; color: inherit; font-size: .87em; font-variant-numeric: tabular-nums; width: 100% }
& th, & td { border-bottom: 1px solid var(--rule); padding: .4em 1.4em .4em 0;
  text-align: left; vertical-align: top; white-space: nowrap }
& th { color: var(--dim); font-weight: 600 }
& td { overflow: hidden }
& .count { text-align: right }
& .long { min-width: 14em; max-width: 24em; overflow-wrap: anywhere; white-space: normal }
""".replace("&", ".greylist-report")


def report_html(report: GreylistReport, *, fragment: bool = False) -> str:
    """Return a report as an HTML page. The result is pure ASCII, so any encoding will do.

    Args:
        report: The result of `greylist_report`.
        fragment: Return only one `article`, for another page to embed.
    """
    if fragment:
        article = _article(report)
        _add(article, "style", STYLE)
        return tostring(article, method="html").decode()
    html = Element("html", lang="en")
    head = _add(html, "head")
    _add(head, "meta", charset="utf-8")
    _add(head, "meta", http_equiv="Content-Security-Policy", content=POLICY)
    _add(head, "meta", name="viewport", content="width=device-width, initial-scale=1")
    _add(head, "meta", name="color-scheme", content="light dark")
    _add(head, "title", TITLE)
    _add(head, "style", "body { margin: 0 }" + STYLE)
    _add(html, "body").append(_article(report))
    return f"<!DOCTYPE html>\n{tostring(html, method='html').decode()}"


def _article(report: GreylistReport) -> Element:
    words = report_tables(report)
    total = report["total"]
    article = Element("article", {"class": "greylist-report"})
    _add(article, "h1", TITLE)
    _add(article, "p", words.period)
    for warning in words.warnings:
        _add(article, "p", warning, class_="warning")
    cards = _add(article, "div", class_="cards")
    for outcome in OUTCOMES:
        card = _add(cards, "div", LABELS[outcome], class_=outcome)
        _add(card, "b", f"{total[outcome]:,}")
        _add(card, "p", share(total[outcome], total["mails"]))
    for sentence in words.summary:
        _add(article, "p", sentence)
    _plots(_add(article, "div", class_="plots"), report)
    for table in words.tables:
        _table(_add(article, "section"), table)
    return article


def _plots(parent: Element, report: GreylistReport) -> None:
    bars: Bars
    hours: list[tuple[str, Counts]] = [(row["hour"], row) for row in report["hours"]]
    if rows := hours or [(row["day"], row) for row in report["days"]]:
        bars = [(name[-5:], name, {each: row[each] for each in OUTCOMES}) for name, row in rows]
        _plot(parent, "Mails per hour" if hours else "Mails per day", OUTCOMES, bars)
    if report["total"]["delayed"]:
        bounds = [duration(each["below"]) for each in report["waits"][:-1]]
        labels = [*(f"<{bound}" for bound in bounds), "longer"]
        bars = [(name, name, {"delayed": each["mails"]}) for name, each in zip(labels, report["waits"], strict=True)]
        _plot(parent, "Mails by the length of their wait", ["delayed"], bars)


def _plot(parent: Element, title: str, outcomes: Sequence[Outcome], bars: Bars) -> None:
    """Draw a stacked bar chart. Each item of `bars` is (axis label, full name, counts).

    Widths are percentages, so that text keeps its size when the chart is resized.
    """
    section = _add(parent, "section")
    _add(section, "h2", title)
    legend = _add(section, "p")
    for outcome in outcomes:
        _add(legend, "span", LABELS[outcome], class_=f"key {outcome}")
    svg = _add(section, "svg", height=PLOT_HEIGHT + 24, role="img", aria_label=title)
    ticks = _ticks(max(sum(counts[each] for each in outcomes) for _, _, counts in bars))
    scale = PLOT_HEIGHT / ticks[-1]
    width = 100 / max(len(bars), AXIS_LABELS)
    for tick in ticks:
        level = round(PLOT_HEIGHT - tick * scale)
        _add(svg, "line", x2="100%", y1=level, y2=level)
        _add(svg, "text", f"{tick:,}", x=-6, y=level + 4, class_="count")
    for n, (label, name, counts) in enumerate(bars):
        bar = _add(svg, "g")
        top = float(PLOT_HEIGHT)
        _add(bar, "title", f"{name}: " + ", ".join(f"{counts[each]:,} {LABELS[each]}" for each in outcomes))
        place = {"x": f"{(n + 0.1) * width:.2f}%", "width": f"{0.8 * width:.2f}%"}
        for outcome in outcomes:
            if height := counts[outcome] * scale:
                top -= height
                _add(bar, "rect", y=f"{top:.1f}", height=f"{max(height, 1):.1f}", class_=outcome, **place)
        if n % math.ceil(len(bars) / AXIS_LABELS) == 0:
            _add(svg, "text", label, x=f"{(n + 0.5) * width:.2f}%", y=PLOT_HEIGHT + 18)


def _ticks(highest: int) -> range:
    """Return axis ticks: at most six round numbers, from 0 to at least `highest`."""
    steps = (digit * 10**power for power in range(20) for digit in (1, 2, 5))
    step = next(each for each in steps if 5 * each >= highest)
    return range(0, max(1, highest) + step, step)


def _table(section: Element, table: ReportTable) -> None:
    _add(section, "h2", table.title)
    if table.note:
        _add(section, "p", table.note)
    element = _add(_add(section, "div", class_="table", tabindex=0), "table")
    head = _add(_add(element, "thead"), "tr")
    body = _add(element, "tbody")
    for column, cell in zip(table.columns, table.rows[0], strict=True):
        _add(head, "th", column, scope="col", class_="count" if isinstance(cell, int) else "")
    for cells in table.rows:
        row = _add(body, "tr")
        for cell in cells:
            if isinstance(cell, int):
                _add(row, "td", f"{cell:,}", class_="count")
            else:
                _add(row, "td", cell, class_="long" if len(cell) > 30 else "")


def _add(parent: Element, tag: str, text: str = "", /, **attributes: str | int) -> Element:
    named = {name.rstrip("_").replace("_", "-"): str(value) for name, value in attributes.items() if value != ""}
    element = SubElement(parent, tag, named)
    element.text = text
    element.tail = "\n"  # Reports are sent by mail, which limits the length of lines.
    return element
