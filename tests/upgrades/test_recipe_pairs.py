"""Each pair of the manual's recipes keeps the data that it does not drop, and deletes what it drops.

A site that skips the first recipe's release either loses nothing by that, or is refused and can then take each release.
"""

import json
import re
from collections.abc import Callable
from itertools import product
from pathlib import Path
from random import Random

import pytest

from raftcluster import Rejected
from raftcluster.testing import Cluster
from tests.support.helpers import SEED, eventually
from tests.upgrades import recipes
from tests.upgrades.recipes import FIRST, RECIPES, Copy, Release, Rows, class_of, fitted, machines_of, row_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

Recipe = Callable[[Release], Release]

PAIRS = list(product(RECIPES, repeat=2))
COPY_THEN_DROP = [
    (recipes.change_keys_and_copy, recipes.remove_table),
    (recipes.add_table_and_copy, recipes.remove_table),
    (recipes.add_field_and_copy, recipes.remove_field),
]
SAMPLE = [*COPY_THEN_DROP, (recipes.convert_field, recipes.remove_field), *Random(SEED).sample(PAIRS, 2)]


def markers(text: str) -> set[str]:
    return set(re.findall(r"<<[\w ]+>>", text))


class Site:
    """A cluster whose first host is upgraded, and the rows that it must have."""

    def __init__(self, cluster: Cluster, backup: Path) -> None:
        self.cluster = cluster
        self.backup = backup
        self.release = FIRST
        self.rows: Rows = {each.stored: {} for each in FIRST.tables}

    def store(self, table: str, key: str, row: recipes.Row) -> None:
        (layout,) = (each for each in self.release.tables if each.stored == table)
        self.rows[table][key] = fitted(row, layout.fields)
        class_of(self.release)(self.cluster[0]).store(table, key, json.dumps(row))

    def fill(self, key: str) -> None:
        """Give each table a row, in which every value is unique."""
        for table in self.release.tables:
            row = {each.stored: f"<<{table.stored} {key} {each.stored}>>" for each in table.fields}
            self.store(table.stored, key, row)

    def install(self, *releases: Release) -> None:
        """Start the last of the releases, whose program has the classes of the others, and check the data."""
        self.cluster.stop(0)
        try:
            node = self.cluster.start(0, *machines_of(*releases))
        except Rejected:
            self.cluster.start(0)
            raise
        for release in releases:
            if release.number > self.release.number:
                self.release = release
                self.rows = {
                    each.stored: {key: fitted(row, each.fields) for key, row in self.rows.get(each.stored, {}).items()}
                    for each in release.tables
                }
        eventually(lambda: node.schemas()["shop"] == self.release.version)
        eventually(lambda: self.markers_in_backup() == markers(json.dumps(self.rows)))
        shop = class_of(self.release)(node)
        for each in self.release.tables:
            found = {str(key): row_of(value, each.fields) for key, value in getattr(shop, each.name).items()}
            assert found == self.rows[each.stored]

    def take_step(self) -> None:
        """Copy what the release tells its sites to copy. The copies are in upper case."""
        step: Copy | None = self.release.step
        if step is None:
            return
        source, _, source_field = step.source.partition(".")
        target, _, target_field = step.target.partition(".")
        for key, row in list(self.rows[source].items()):
            copy = {name: str(value).upper() for name, value in row.items()}
            if source_field:
                self.store(target, key, row | {target_field: copy[source_field]})
            else:
                (layout,) = (each for each in self.release.tables if each.stored == target)
                self.store(target, key, {each.stored: copy.get(each.stored, "new") for each in layout.fields})

    def markers_in_backup(self) -> set[str]:
        self.backup.unlink(missing_ok=True)
        self.cluster[0].backup(self.backup)
        return markers(self.backup.read_bytes().decode("latin-1"))

    def take_each(self, second: Release, third: Release) -> None:
        self.install(FIRST, second)
        self.take_step()
        self.fill("2")
        self.install(FIRST, second, third)


@pytest.fixture
def site(tmp_path: Path):
    with Cluster(1, *machines_of(FIRST), mail=False, replay=False) as cluster:
        yield Site(cluster, tmp_path / "backup")


def upgrade(site: Site, first: Recipe, then: Recipe, *, skips: bool) -> None:
    second = first(FIRST)
    third = then(second)
    site.fill("1")
    if skips:
        try:
            site.install(FIRST, second, third)
        except Rejected as error:
            refusal = error
        else:
            if second.step is not None:
                source = second.step.source
                assert not any(f"{source}.".startswith(f"{each}.") for each in third.dropped)
            return
        assert refusal.subject in third.dropped
        assert refusal.remedy.startswith("first run that release")
    site.take_each(second, third)


@pytest.mark.parametrize("skips", [False, True], ids=["each release", "skipped release"])
@pytest.mark.parametrize(("first", "then"), SAMPLE)
def test_sample_of_pairs_deletes_exactly_what_is_dropped(site: Site, first: Recipe, then: Recipe, skips: bool) -> None:
    upgrade(site, first, then, skips=skips)


@pytest.mark.nightly
@pytest.mark.parametrize("skips", [False, True], ids=["each release", "skipped release"])
@pytest.mark.parametrize(("first", "then"), PAIRS)
def test_every_pair_deletes_exactly_what_is_dropped(site: Site, first: Recipe, then: Recipe, skips: bool) -> None:
    upgrade(site, first, then, skips=skips)


@pytest.mark.parametrize(("first", "then"), COPY_THEN_DROP)
def test_site_without_rows_may_skip_a_release(site: Site, first: Recipe, then: Recipe) -> None:
    second = first(FIRST)
    site.install(FIRST, second, then(second))
    site.fill("3")


@pytest.mark.parametrize("has_migration", [False, True])
def test_single_host_cannot_skip_the_copy_without_a_chain(site: Site, has_migration: bool) -> None:
    second = recipes.change_keys_and_copy(FIRST)
    third = recipes.remove_table(second)
    last_program = (second, third) if has_migration else (third,)
    site.fill("1")
    with pytest.raises(Rejected, match="has not run the last release with version 2"):
        site.install(*last_program)
    site.install(FIRST, second)
    site.take_step()
    site.install(*last_program)


def test_last_member_refuses_the_skip_if_the_table_has_got_rows_during_the_rollout(tmp_path: Path) -> None:
    second = recipes.change_keys_and_copy(FIRST)
    third = recipes.remove_table(second)
    with Cluster(2, *machines_of(FIRST), mail=False, replay=False) as cluster:
        site = Site(cluster, tmp_path / "backup")
        cluster.stop(1)
        cluster.start(1, *machines_of(FIRST, second, third))
        site.fill("1")
        with pytest.raises(Rejected, match="has not run the last release with version 2"):
            site.install(FIRST, second, third)
        site.take_each(second, third)
