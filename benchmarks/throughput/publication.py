"""Publication of a run: which figures go onto which page, and when a run must not be published."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.support.paths import ROOT
from benchmarks.support.results import Results
from benchmarks.throughput import cases, report, summaries

SAMPLES: Final = Path("benchmarks/samples.json")
"""The file that keeps the published run."""
PERFORMANCE_PAGE: Final = Path("docs/background/performance.md")
ROUNDS: Final = 3
"""A published run has at least this many rounds, so that one disturbed round does not move a median."""
END: Final = "<!-- End of the measured part. -->\n"


@dataclass(frozen=True)
class Section:
    """A measured part of a page."""

    page: Path
    title: str
    names: tuple[str, ...]
    """The cases that it shows. `render` gets only these, or the whole run if there are none."""
    render: Callable[[Results], str]

    @property
    def begin(self) -> str:
        """The line of the page after which the section begins. It lasts until the next `END`."""
        return f"<!-- `./run bench --write` replaces what follows: {self.title}. -->\n"

    def text(self, results: Results) -> str:
        """Return what the section says about a run."""
        return self.render(results.only(self.names or NAMES))


SECTIONS: Final = (
    Section(Path("README.md"), "the headline", (), lambda results: results.headline),
    Section(PERFORMANCE_PAGE, "postgrey", summaries.POSTGREY_CASES, summaries.beside_postgrey),
    Section(PERFORMANCE_PAGE, "Python", summaries.PYTHON_CASES, summaries.calls),
    Section(PERFORMANCE_PAGE, "redis-py", ("worker-check", "redis-py-check"), summaries.beside_redis),
    Section(PERFORMANCE_PAGE, "sizing", ("serve-random",), summaries.sizing),
    Section(PERFORMANCE_PAGE, "failover", ("failover",), summaries.failover),
    Section(PERFORMANCE_PAGE, "the machine", (), report.facts),
    Section(
        Path("benchmarks/RESULTS.md"),
        "other systems",
        ("hashicorp", "many", "valkey", "redis", "submit-256", "postgres", "etcd", "dict", "pysyncobj-dict"),
        report.table,
    ),
)
NAMES: Final = frozenset(name for section in SECTIONS for name in section.names)
"""The cases of the published run."""


def objections(results: Results) -> list[str]:
    """Return the reasons for which a run must not be published."""
    rows = results.only(NAMES).rows
    published = [case for group in cases.groups().values() for case in group if case.name in NAMES]
    found = sorted({f"{name}: {each.warning}" for name, row in rows.items() for each in row.samples if each.warning})
    if missing := [case.name for case in published if case.name not in rows]:
        found.append(f"the run lacks {', '.join(missing)}")
    if not results.headline:
        found.append("the run lacks the output of `python -m benchmarks`")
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


def write(results: Results, root: Path = ROOT) -> None:
    """Publish a run in the checkout `root`: its samples and its tables."""
    results.only(NAMES).save(root / SAMPLES)
    for section in SECTIONS:
        before, after = (root / section.page).read_text().split(section.begin)
        body = section.text(results)
        (root / section.page).write_text(f"{before}{section.begin}\n{body}\n\n{after[after.index(END) :]}")
