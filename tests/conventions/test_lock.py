"""constraints.txt pins all that pyproject.toml asks for, and says nothing about where it comes from."""

import re
import tomllib
from itertools import chain

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.long.versions.pythons import PYTHONS
from tests.support.checkout import ROOT

PIN = re.compile(r"(?P<name>[a-z0-9-]+)==(?P<version>[\w.]+)( ; [\w .'<>=!()*]+)?")
LINES = [line for line in (ROOT / "constraints.txt").read_text().splitlines() if not line.startswith("#")]

SETTINGS = tomllib.loads((ROOT / "pyproject.toml").read_text())
EXTRAS = SETTINGS["project"]["optional-dependencies"]
GROUPS = SETTINGS["dependency-groups"]


def pythons(requirement: Requirement) -> set[str]:
    """Return the supported versions of Python for which this requirement holds."""
    marker = requirement.marker
    return {
        each
        for each in PYTHONS
        if marker is None or marker.evaluate({"python_version": each, "python_full_version": f"{each}.0"})
    }


def is_pinned(text: str) -> bool:
    """Tell whether this requirement has a pin, and each of its pins lies in its range.

    A requirement with a marker is compared only with the pins that hold for the same versions of Python.
    """
    requirement = Requirement(text)
    versions = [
        pin["version"]
        for pin in filter(None, map(PIN.fullmatch, LINES))
        if pin["name"] == canonicalize_name(requirement.name) and pythons(Requirement(pin[0])) & pythons(requirement)
    ]
    return bool(versions) and all(version in requirement.specifier for version in versions)


def test_every_requirement_is_pinned_within_its_range() -> None:
    wanted = chain(SETTINGS["build-system"]["requires"], SETTINGS["project"]["dependencies"])
    wanted = chain(wanted, *EXTRAS.values(), *GROUPS.values())
    unpinned = [text for text in wanted if not text.startswith("raftcluster[") and not is_pinned(text)]
    assert unpinned == [], "run: ./run lock"


@pytest.mark.parametrize("requirement", ["pytest<9", "made-up>=1", "pytest<9; python_version < '3.12'"])
def test_requirement_without_a_matching_pin_is_detected(requirement: str) -> None:
    assert not is_pinned(requirement)


def test_every_extra_but_test_is_offered_to_users() -> None:
    offered = re.findall(r"(?m)^\| `(\w+)` \|", (ROOT / "docs/cluster/install.md").read_text())
    assert set(EXTRAS) - set(offered) == {"test"}


@pytest.mark.parametrize(("sign", "defined"), [("+", EXTRAS), ("@", GROUPS)], ids=["extras", "dependency groups"])
def test_package_list_names_only_what_pyproject_defines(sign: str, defined: dict[str, list[str]]) -> None:
    words = re.sub(r"#.*", "", (ROOT / ".ci/packages.txt").read_text()).split()
    listed = {word[1:] for word in words if word.startswith(sign)}
    assert listed
    assert listed <= set(defined)


def test_constraints_file_contains_no_index_url_or_path() -> None:
    assert [line for line in LINES if not PIN.fullmatch(line)] == []


@pytest.mark.parametrize(("name", "later"), [("aiosmtpd", "1.5"), ("spftrace", "0.3.1")])
def test_dependencies_whose_internals_we_use_have_upper_version_bounds(name: str, later: str) -> None:
    wanted = map(Requirement, chain(SETTINGS["project"]["dependencies"], *EXTRAS.values()))
    (requirement,) = (each for each in wanted if each.name == name)
    assert later not in requirement.specifier
