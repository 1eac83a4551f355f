"""Publication of a run: which figures go onto which page, and when a run must not be published."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.support.paths import ROOT
from benchmarks.support.results import Results
from benchmarks.throughput import cases, report, summaries

README: Final = "readme"
PAGES: Final = {
    README: Path("README.md"),
    "performance": Path("docs/background/performance.md"),
    "results": Path("benchmarks/RESULTS.md"),
}
"""All figures of a page come from one run. The README has the output of `python -m benchmarks`."""
SAMPLES: Final = {page: Path(f"benchmarks/samples/{page}.json") for page in PAGES if page != README}
"""The files that keep the published runs of the other pages."""
ROUNDS: Final = 3
"""A published run has at least this many rounds, so that one disturbed round does not move a median."""
END: Final = "<!-- End of the measured part. -->\n"


@dataclass(frozen=True)
class Section:
    """A measured part of a page."""

    page: str
    title: str
    names: tuple[str, ...]
    """The cases that it shows. `render` gets only these, or those of the whole page if there are none."""
    render: Callable[[Results], str]

    def text(self, results: Results) -> str:
        """Return what the section says about a run."""
        return self.render(results.only(self.names or NAMES[self.page]))


SECTIONS: Final = (
    Section("performance", "postgrey", summaries.POSTGREY_CASES, summaries.beside_postgrey),
    Section("performance", "Python", summaries.PYTHON_CASES, summaries.calls),
    Section("performance", "redis-py", ("worker-check", "redis-py-check"), summaries.beside_redis),
    Section("performance", "sizing", ("serve-random",), summaries.sizing),
    Section("performance", "failover", ("failover",), summaries.failover),
    Section("performance", "the machine", (), report.facts),
    Section(
        "results",
        "other systems",
        ("hashicorp", "many", "valkey", "redis", "submit-256", "postgres", "etcd", "dict", "pysyncobj-dict"),
        report.table,
    ),
)
NAMES: Final = {page: {name for each in SECTIONS if each.page == page for name in each.names} for page in SAMPLES}
"""The cases of each page."""


def objections(results: Results, page: str) -> list[str]:
    """Return the reasons for which a run must not be published on this page."""
    rows = results.only(NAMES[page]).rows
    published = [case for group in cases.groups().values() for case in group if case.name in NAMES[page]]
    found = sorted({f"{name}: {each.warning}" for name, row in rows.items() for each in row.samples if each.warning})
    if missing := [case.name for case in published if case.name not in rows]:
        found.append(f"the run lacks {', '.join(missing)}")
    if any(len(row.samples) < ROUNDS for row in rows.values()):
        found.append(f"the run has fewer than {ROUNDS} rounds")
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


def begin(title: str) -> str:
    """Return the line after which a measured part begins. It lasts until the next `END`."""
    return f"<!-- `./run bench --write` replaces what follows: {title}. -->\n"


def _replace(file: Path, title: str, text: str) -> None:
    before, after = file.read_text().split(begin(title))
    file.write_text(f"{before}{begin(title)}\n{text}\n\n{after[after.index(END) :]}")


def write_headline(output: str, root: Path = ROOT) -> None:
    """Publish the output of `python -m benchmarks` in the README of the checkout `root`."""
    _replace(root / PAGES[README], "the headline", output.strip())


def write(results: Results, page: str, root: Path = ROOT) -> None:
    """Publish a run on one page of the checkout `root`: its samples and its tables."""
    results.only(NAMES[page]).save(root / SAMPLES[page])
    for section in SECTIONS:
        if section.page == page:
            _replace(root / PAGES[page], section.title, section.text(results))
