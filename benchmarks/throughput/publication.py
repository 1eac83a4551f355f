"""Publication of a run: which figures go onto which page, and when a run must not be published."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from benchmarks.support.paths import ROOT
from benchmarks.support.results import Results
from benchmarks.throughput import cases, report

PERFORMANCE_PAGE: Final = Path("docs/background/performance.md")
END: Final = "<!-- End of the measured part. -->\n"


@dataclass(frozen=True)
class Section:
    """A measured part of a page. All of its figures come from one run."""

    command: str
    names: frozenset[str]
    """The cases that it shows."""
    page: Path
    samples: Path
    """The file that keeps the published run."""
    render: Callable[[Results], str] = report.table

    @property
    def begin(self) -> str:
        """The line of the page after which the section begins. It lasts until the next `END`."""
        return f"<!-- `{self.command}` replaces what follows. -->\n"


def _names_in(*groups: str) -> frozenset[str]:
    return frozenset(case.name for group in groups for case in cases.groups()[group])


SUMMARY: Final = Section(
    "./run bench --write",
    frozenset({"many-defaults", "many-plain"}.union(*cases.CURVE.values(), *cases.SLOW_CURVE.values())),
    PERFORMANCE_PAGE,
    Path("benchmarks/summary.json"),
    report.summary,
)
SUSTAINED: Final = Section(
    "./run bench sustained --write", _names_in("sustained"), PERFORMANCE_PAGE, Path("benchmarks/sustained.json")
)
FULL_TABLE: Final = Section(
    "./run bench all --write",
    _names_in(*cases.HEADINGS) - _names_in("slow", "sustained"),
    Path("benchmarks/RESULTS.md"),
    Path("benchmarks/samples.json"),
    report.table_with_targets,
)
SECTIONS: Final = (SUMMARY, SUSTAINED, FULL_TABLE)


def sections_of(results: Results) -> tuple[Section, ...]:
    """Return the sections in which a run would be published. A run that exceeds the two small ones replaces all."""
    return next(((section,) for section in (SUMMARY, SUSTAINED) if results.rows.keys() <= section.names), SECTIONS)


def objections(results: Results) -> list[str]:
    """Return the reasons for which a run must not be published."""
    rows = results.rows
    names = {name for section in sections_of(results) for name in section.names}
    published = [case for group in cases.groups().values() for case in group if case.name in names]
    found = sorted({f"{name}: {each.warning}" for name, row in rows.items() for each in row.samples if each.warning})
    if missing := [case.name for case in published if case.name not in rows]:
        found.append(f"the run lacks {', '.join(missing)}")
    if brief := [case.name for case in published if case.name in rows and rows[case.name].seconds < case.seconds]:
        found.append(f"--seconds has shortened {', '.join(brief)}")
    present = [case for case in published if case.name in rows]
    if changed := [case.name for case in present if set(rows[case.name].values("warm_up")) != {case.warm_up}]:
        found.append(f"--warm-up has changed {', '.join(changed)}")
    if unequal := sorted({ratio.case for ratio in report.incomparable(rows)}):
        found.append(f"the warm-up, seconds or rounds of {', '.join(unequal)} differ from those of the other side")
    if silent := [name for name, row in rows.items() if 0 in row.values("checks")]:
        found.append(f"a round of {', '.join(silent)} has no answers")
    return found


def write(results: Results, root: Path = ROOT) -> None:
    """Publish a run in the checkout `root`: its samples and its tables."""
    for section in sections_of(results):
        shown = replace(results, rows={name: row for name, row in results.rows.items() if name in section.names})
        shown.save(root / section.samples)
        before, after = (root / section.page).read_text().split(section.begin)
        body = section.render(shown)
        (root / section.page).write_text(f"{before}{section.begin}\n{body}\n\n{after[after.index(END) :]}")
