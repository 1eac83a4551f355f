"""The nightly run keeps its results, and a release relies on them.

These tests use real git, in a small repository whose `run` and recorder only note how they were called.
"""

import re
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest

from tests.nightly import results
from tests.nightly.__main__ import remaining, run_part
from tests.nightly.evidence_run import run_for_evidence
from tests.released import releases
from tests.released.release import CHANGELOG, SAMPLES, VERSION_FILE, refusals, release
from tests.simulation.samples import EACH_RELEASE
from tests.support.checkout import git, sources
from tests.support.nightly_parts import PARTS, SAMPLE_SIZES

pytestmark = pytest.mark.slow

PROGRAM = """#!/bin/sh
echo "$(git log -1 --format=%s): SEED=$SEED $*" >>"$CALLS"
case " $*" in *"$FAILS"*) exit 1 ;; esac
"""


def commit(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    git(root, "add", "--all", "--force")
    git(root, "commit", "--message=Change")
    return git(root, "rev-parse", "HEAD")


@pytest.fixture
def root(tmp_path, monkeypatch):
    """A repository with one commit after release 1.9.0, at which every part has passed."""
    monkeypatch.delenv("SEED", raising=False)
    monkeypatch.setenv("CALLS", str(tmp_path / "calls"))
    monkeypatch.setenv("FAILS", "nothing")
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", str(tmp_path / "gitconfig"))
    (tmp_path / "gitconfig").write_text("[user]\nname = Test\nemail = test@example.org\n")
    git(tmp_path, "init", "--quiet", "project")
    root = tmp_path / "project"
    programs = {"run": PROGRAM, ".venv/bin/python": PROGRAM, ".ci/run": "exec ./run ci"}
    first = commit(root, {**programs, VERSION_FILE: 'VERSION = "1.9.0"\n'})
    commit(root, {releases.LIST: f'"1.9.0" = "{first}"\n', CHANGELOG: "## 1.9.1 (not yet released)\n"})
    (root / results.FILE).parent.mkdir()
    for part in PARTS:
        run_part(root, part)
    return root


def calls(root):
    return (root.parent / "calls").read_text().splitlines()


def test_each_part_gets_a_fresh_seed_which_is_kept(root):
    kept = results.load(root)
    assert len({result.seed for result in kept.values()}) > 1
    for part, call in zip(PARTS, calls(root), strict=True):
        assert f"SEED={kept[part].seed} test --part {part} " in call


def test_night_resumes_until_the_product_or_the_day_changes(root, monkeypatch):
    now = datetime.now(UTC)
    monkeypatch.setenv("FAILS", "soak")
    run_part(root, "soak")
    assert remaining(root, now) == ["soak"]
    commit(root, {"tests/test_soak.py": ""})
    assert remaining(root, now) == ["soak"]
    assert remaining(root, now + timedelta(days=1)) == list(PARTS)
    (root / "file").touch()
    assert remaining(root, now) == list(PARTS)
    commit(root, {})
    assert remaining(root, now) == list(PARTS)


def test_failed_part_keeps_its_seed_until_it_passes_with_it(root, monkeypatch):
    monkeypatch.setenv("FAILS", "soak")
    failure = run_part(root, "soak")
    assert run_part(root, "soak").seed == failure.seed
    monkeypatch.setenv("FAILS", "nothing")

    # Neither another seed nor an uncommitted fix erases the failure.
    monkeypatch.setenv("SEED", str(failure.seed + 1))
    assert run_part(root, "soak").passed
    monkeypatch.delenv("SEED")
    (root / "tests/fix.py").touch()
    assert run_part(root, "soak").passed
    commit(root, {})
    (reason,) = refusals(root, "1.10.0")
    assert f"with SEED={failure.seed}" in reason

    assert run_part(root, "soak").seed == failure.seed
    assert list(refusals(root, "1.10.0")) == []
    assert run_part(root, "soak").seed != failure.seed


def stop_part(root, part, monkeypatch):
    """Begin a part, and interrupt it as Ctrl-C would. Return its seed."""
    seeds = []

    def interrupted(root, command, **variables):
        seeds.append(int(variables["SEED"]))
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("tests.nightly.evidence_run.run_for_evidence", interrupted)
        with pytest.raises(KeyboardInterrupt):
            run_part(root, part)
    return seeds[0]


def test_stopped_part_keeps_its_seed_because_a_test_may_have_failed_already(root, monkeypatch):
    seed = stop_part(root, "soak", monkeypatch)
    (reason,) = refusals(root, "1.10.0")
    assert "did not finish" in reason
    assert remaining(root, datetime.now(UTC)) == ["soak"]
    assert run_part(root, "soak").seed == seed
    assert list(refusals(root, "1.10.0")) == []


def test_stopped_part_keeps_an_earlier_failure(root, monkeypatch):
    monkeypatch.setenv("FAILS", "soak")
    failure = run_part(root, "soak")
    stop_part(root, "soak", monkeypatch)
    assert results.load(root)["soak"] == failure


@pytest.mark.parametrize(("file", "counts"), [("constraints.txt", False), ("README.md", True)])
def test_result_does_not_count_if_the_product_was_edited_during_the_part(root, file, counts):
    commit(root, {"run": f"#!/bin/sh\necho edited >{file}\n", file: ""})
    result = run_part(root, "soak")
    git(root, "restore", file)
    assert results.objection(root, result) == ("" if counts else "ran with uncommitted changes")


def test_runs_that_save_at_once_lose_no_result(root):
    failure = results.load(root)["soak"]._replace(passed=False)
    checks = [f"check-{number}" for number in range(100)]
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda check: results.save(root, check, failure), checks))
    assert results.load(root).keys() == {*PARTS, *checks}


def test_size_of_no_sample_is_inherited_from_the_environment(tmp_path, monkeypatch):
    sizes = set(re.findall(r'int\(os\.environ\.get\("(\w+)"', "".join(sources("tests").values())))
    assert {"SCALE", *SAMPLE_SIZES} < sizes
    for name in sizes - {"SEED"}:
        monkeypatch.setenv(name, "inherited")
    assert run_for_evidence(tmp_path, ["sh", "-c", "! env | grep =inherited"]) == 0


@pytest.mark.parametrize(
    ("files", "is_same_product"),
    [
        ({"tests/node/test_node.py": "", "docs/index.md": "", "docs/cluster.svg": "", "mkdocs.yml": ""}, True),
        ({"README.md": "", "storage/DESIGN.md": ""}, True),
        ({VERSION_FILE: 'VERSION = "1.10.0"\n'}, True),
        ({VERSION_FILE: 'VERSION = "1.9.0"\nimport os\n'}, False),
        ({"raftcluster/node/node.py": ""}, False),
        ({"raftcluster/tests/helper.py": ""}, False),
        ({"constraints.txt": ""}, False),
        ({"examples/containers/Dockerfile": ""}, False),
    ],
)
def test_results_hold_while_only_the_version_the_tests_and_the_docs_change(root, files, is_same_product):
    commit(root, files)
    reasons = list(refusals(root, "1.10.0"))
    if is_same_product:
        assert reasons == []
    else:
        (reason,) = reasons
        assert f"before a change of {next(iter(files))}" in reason
        assert reason.endswith(" ".join(PARTS))


def test_release_names_each_part_that_has_not_passed(root):
    good = results.load(root)["fuzz"]
    (root / results.FILE).unlink()
    changed = {"fuzz": good._replace(passed=False), "links": good._replace(commit="0123456789ab")}
    for part in PARTS.keys() - {"soak"}:
        results.save(root, part, changed.get(part, good))
    (root / "tests/file").touch()
    run_part(root, "chaos")
    commit(root, {})
    (reason,) = refusals(root, "1.10.0")
    assert reason.endswith("./run nightly fuzz links chaos soak")


@pytest.mark.parametrize("version", ["1.9.0", "1.2.0", "2.0", "v2.0.0", "2.00.0"])
def test_release_refuses_a_version_that_is_malformed_or_not_higher(root, version):
    assert list(refusals(root, version)) == ["Choose a version of three numbers that is higher than 1.9.0."]


def test_release_refuses_uncommitted_changes_and_a_missing_changelog(root):
    (root / CHANGELOG).write_text("")
    uncommitted, undescribed = refusals(root, "1.10.0")
    assert "uncommitted" in uncommitted
    assert "## 1.10.0 (not yet released)" in undescribed


def test_release_tags_and_lists_the_commit_that_passed_the_acceptance_test(root):
    assert list(refusals(root, "1.10.0")) == []
    release(root, "1.10.0")
    ci, *samples, acceptance = calls(root)[len(PARTS) :][: len(SAMPLES) + 2]
    assert ci == "Change: SEED=1 ci"
    sizes = {call.split()[-3]: int(call.split(":")[-1]) - int(call.split()[-1].split(":")[0]) for call in samples}
    assert sizes == EACH_RELEASE
    assert acceptance.startswith("Release 1.10.0: SEED= test --part acceptance")
    assert git(root, "show", f"v1.10.0:{VERSION_FILE}") == 'VERSION = "1.10.0"'
    datetime.strptime(git(root, "show", f"v1.10.0:{CHANGELOG}") + "Z", "## 1.10.0 (%Y-%m-%d)%z")
    assert git(root, "rev-parse", "v1.10.0^{commit}").startswith(releases.listed(root)["1.10.0"])
    assert git(root, "status", "--porcelain") == ""


def test_release_resumes_with_the_seeds_of_a_failed_sample(root, monkeypatch):
    monkeypatch.setenv("FAILS", "--profile clone ")
    with pytest.raises(subprocess.CalledProcessError):
        release(root, "1.10.0")
    before = calls(root)
    monkeypatch.setenv("FAILS", "nothing")
    release(root, "1.10.0")
    assert calls(root)[len(before)] == before[-1]
    assert calls(root).count("Change: SEED=1 ci") == 1


def test_release_repeats_its_own_checks_after_a_change_of_the_product(root, monkeypatch):
    monkeypatch.setenv("FAILS", "acceptance -n 3 tests/e2e")
    with pytest.raises(subprocess.CalledProcessError):
        release(root, "1.10.0")
    monkeypatch.setenv("FAILS", "nothing")
    commit(root, {"raftcluster/fix.py": ""})
    for part in PARTS:
        run_part(root, part)
    release(root, "1.10.0")
    assert sum(" simulate " in call for call in calls(root)) == 2 * len(SAMPLES)
    assert sum(call.endswith(" ci") for call in calls(root)) == 2


def test_product_that_changes_during_the_checks_is_not_released(root):
    commit(root, {".ci/run": "touch fix && git add fix && git commit --quiet --message=Meanwhile fix"})
    for part in PARTS:
        run_part(root, part)
    with pytest.raises(SystemExit, match="has changed during the checks"):
        release(root, "1.10.0")
    assert git(root, "tag") == ""


@pytest.mark.parametrize("step", [" ci", "simulate", "acceptance", "tests.released.record", "tests/released"])
def test_failed_release_leaves_nothing_behind(root, monkeypatch, step):
    before = commit(root, {})
    monkeypatch.setenv("FAILS", step)
    with pytest.raises(subprocess.CalledProcessError):
        release(root, "1.10.0")
    assert git(root, "diff", "--name-only", before) == str(results.FILE)
    assert git(root, "tag") == ""
    assert len(git(root, "worktree", "list").splitlines()) == 1
    assert list(refusals(root, "1.10.0")) == []


def test_release_can_be_repeated_after_its_tag_could_not_be_signed(root):
    git(root, "config", "tag.gpgSign", "true")
    git(root, "config", "gpg.program", "false")
    with pytest.raises(subprocess.CalledProcessError):
        release(root, "1.10.0")
    assert list(refusals(root, "1.10.0")) == []
