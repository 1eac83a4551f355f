"""`config keys`, `log`, `at` and `diff` are streamed, and print what the calls of the same names return."""

import json
import os
import random
import threading

import pytest

import raftcluster
from raftcluster.cli import output
from raftcluster.config import history
from raftcluster.config.limits import CONFIG_VALUE_BYTES
from raftcluster.config.remote import ConfigPages
from raftcluster.internal import limits
from raftcluster.internal.records import plain
from tests.support.commands import run
from tests.support.helpers import free_ports
from tests.support.parts import backend_of

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


@pytest.fixture
def config(tmp_path):
    raftcluster.init(tmp_path / "node", cluster="mail", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    with raftcluster.Service(tmp_path / "node", policy=None) as service:
        service.node.wait_ready(30)
        yield service.node.config


@pytest.fixture
def command(tmp_path, config):
    def printed(*words):
        done = run(tmp_path / "node", "config", *map(str, words))
        assert done.returncode == 0, done.stderr
        return done.stdout

    return printed


def test_listings_match_a_model_of_random_changes(config, command, monkeypatch):
    monkeypatch.setattr(history, "KEYS", 2)
    monkeypatch.setattr(history, "RECENT_CHANGES", 4)
    chance = random.Random(os.environ.get("SEED", "1"))
    values = {}
    states = {config.revision(): {}}
    for _ in range(12):
        key = chance.choice(["a/a", "a/a/a", "a/b", "a/c", "a/d"])
        if key in values and chance.random() < 0.4:
            del values[key]
            revision = config.delete(key)
        else:
            values[key] = chance.randrange(2)
            revision = config.set(key, values[key])
        states[revision] = dict(sorted(values.items()))

    for revision, state in states.items():
        found = json.loads(command("at", revision, "a/", "--json"))
        assert [(key, each["value"]) for key, each in found.items()] == list(state.items())
        other = chance.choice(list(states))
        pairs = [(key, state.get(key), states[other].get(key)) for key in sorted({*state, *states[other]})]
        found = json.loads(command("diff", revision, other, "--prefix", "a/", "--json"))
        assert [
            (each["key"], *(each[side] and each[side]["value"] for side in ("before", "after"))) for each in found
        ] == [(key, before, after) for key, before, after in pairs if before != after]
    assert command("keys", "a/").splitlines() == json.loads(command("keys", "a/", "--json")) == sorted(values)
    assert json.loads(command("log", "a/", "--limit", 5, "--json")) == plain(config.log("a/", limit=5))


@pytest.mark.parametrize("options", [[], ["--json"]])
@pytest.mark.parametrize("name", ["log", "at", "diff"])
def test_first_rows_are_printed_before_the_last_are_read(config, command, monkeypatch, name, options):
    # Values of this size fill a page, and a few of those fill the window of a stream.
    count = limits.WORKER_WINDOW // 2
    for number in range(count):
        revision = config.set(f"a/{number}", "x" * 140_000)
    monkeypatch.setattr(output, "STYLED_ROWS", 1)
    monkeypatch.setattr(history, "RECENT_CHANGES", 0)
    reads = []
    reads_at_output = []
    for reader in ("read_at", "read_log"):
        read = getattr(history, reader)
        monkeypatch.setattr(history, reader, lambda *given, read=read: reads.append(1) or read(*given))
    monkeypatch.setattr(output, "echo", lambda *_, **__: reads_at_output.append(len(reads)))
    command(name, *{"log": [], "at": [revision], "diff": [0]}[name], *options)
    assert reads_at_output[0] < count <= len(reads)


def test_first_keys_are_printed_before_the_last_are_read(config, command, monkeypatch):
    keys = sorted(f"a/{number}" for number in range(2 * limits.WORKER_WINDOW))
    config.transact([], [("set", key, 1) for key in keys])
    monkeypatch.setattr(limits, "SCAN_ROWS", 1)
    echo = output.echo

    def delete_last_once_first_is_printed(text, **more):
        if text.startswith(keys[0]):
            config.delete(keys[-1])
        echo(text, **more)

    monkeypatch.setattr(output, "echo", delete_last_once_first_is_printed)
    assert command("keys", "a/").splitlines() == keys[:-1]


def test_page_may_be_larger_than_a_frame(config, command):
    keys = [f"a/{number}" for number in range(3)]
    for letter in "xy":
        revision = config.transact([], [("set", key, key + letter * (CONFIG_VALUE_BYTES - 10)) for key in keys])
    assert json.loads(command("log", "--json")) == plain(config.log())
    assert json.loads(command("diff", revision - 1, "--json")) == plain(config.diff(revision - 1))


def test_spaces_in_values_and_reasons_are_kept(config, command):
    revision = config.set("a", "x  y", reason="late.  Again")
    assert command("log", "a").endswith('"x  y"  late.  Again\n')
    assert '"x  y"' in command("at", revision)
    assert '(unset)  "x  y"' in command("diff", 0)


def test_listing_fails_if_the_node_stops_sending_pages(tmp_path, config, monkeypatch):
    may_continue = threading.Event()

    def stalling_pages(self, prefix):
        yield ["first"]
        may_continue.wait(30)
        yield ["second"]

    monkeypatch.setattr(type(backend_of(config)), "key_pages", stalling_pages)
    with raftcluster.Client(tmp_path / "node", timeout=2) as client:
        pages = iter(ConfigPages(client._client).keys(""))
        try:
            assert next(pages) == ["first"]
            with pytest.raises(raftcluster.Unavailable, match="timed out"):
                next(pages)
        finally:
            may_continue.set()
