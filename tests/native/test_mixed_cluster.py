"""Processes with the extension, without it, and of the newest release in one cluster."""

import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random

import psutil
import pytest

from raftcluster import native
from tests.mail.weeks.compared.senders import draw_senders
from tests.released.releases import PREDECESSOR, install
from tests.support.helpers import SEED, eventually
from tests.support.policy_client import PolicyClient
from tests.support.served import SECONDS, Downgradable, Served, ServedCluster

HOUR = 3_600
LATER = """
import mmap, time
with open({file!r}, "rb") as file:
    skipped = mmap.mmap(file.fileno(), 8, prot=mmap.PROT_READ)
read = time.clock_gettime_ns
time.clock_gettime_ns = lambda clock: read(clock) + (clock == time.CLOCK_BOOTTIME) * int.from_bytes(skipped[:]) * 10**9
"""
"""Advances the clock that cluster time follows by the seconds in a file, as if the host had been suspended."""
CHANGES = {
    30: {"network4": 16},
    60: {"training": True},
    100: {"training": None, "known_senders": "domain"},
    120: {"auto_allow": 3},
    150: {"privacy": True},
}
"""The changes of settings in the week, by hour."""


def ask(node):
    with PolicyClient(node.policy) as postfix:

        def is_deferred(number):
            return "Greylisted" in postfix.ask(
                sender=f"user{number}@example.net", client_name="mx.example.net", instance=str(number)
            )

        for number in range(100):
            eventually(partial(is_deferred, number), SECONDS, "the cluster decides")


@pytest.mark.nightly
@pytest.mark.parametrize("in_c", [{"mx1"}, {"mx2", "mx3"}], ids=["founder", "others"])
@pytest.mark.slow
def test_replicas_with_and_without_the_c_extension_stay_consistent(in_c, tmp_path):
    class Mixed(Served):
        def command(self):
            return ["env", f"{native.VARIABLE}={'on' if self.name in in_c else 'off'}", *super().command()]

    with ServedCluster(tmp_path, 3, Mixed) as cluster, ThreadPoolExecutor() as pool:
        cluster.grow()
        last = cluster.grow()
        eventually(cluster.settled, SECONDS, "one generation")
        list(pool.map(ask, cluster.nodes))
        last.kill()
        in_c = in_c ^ {last.name}
        last.start()
        ask(last)
        assert last.client.greylist.stats()["records"] == 100
        assert last.client.verify().error() is None


@pytest.mark.nightly
@pytest.mark.usefixtures("real_nodes")
def test_cluster_with_the_newest_release_is_consistent_after_a_week_of_mail(tmp_path, monkeypatch):
    monkeypatch.setenv("RAFTCLUSTER_NAMESERVERS", "none")
    clock, chance = tmp_path / "skipped", Random(SEED)
    clock.write_bytes(bytes(8))

    class Mixed(Downgradable):
        def command(self):
            _, *flags, code = super().command()[:4]
            extension = f"{native.VARIABLE}={'on' if self.name == 'mx1' else 'off'}"
            code = LATER.format(file=str(clock)) + code
            return ["env", extension, sys.executable, *flags, code, *super().command()[4:]]

    def skip_to(second):
        with clock.open("r+b") as file:
            file.write(second.to_bytes(8))

    (tmp_path / "release").mkdir()
    with ServedCluster(tmp_path, 3, Mixed) as cluster:
        cluster.grow()
        released = cluster.grow()
        eventually(cluster.settled, SECONDS, "one generation")
        released.stop()
        released.code = install(PREDECESSOR, tmp_path / "release")
        released.start()
        first = cluster.nodes[0].client
        first.greylist.configure({"window": 8 * HOUR, "life": 72 * HOUR, "auto_allow": 0})
        began = first.status()["cluster_time_ms"]
        mails, actions = [], {node.name: Counter() for node in cluster.nodes}
        for hour in range(7 * 24):
            if hour % 12 == 0:
                senders = draw_senders(chance)
            if hour in CHANGES:
                first.greylist.configure(CHANGES[hour])
            if hour % 50 == 49:
                first.greylist.records.forget(client=mails[-1].client)
            for minute in (0, 1, 30):
                skip_to(hour * HOUR + minute * 60)
                mails += [chance.choice(senders).write(chance) for _ in range(5)]
                node = chance.choice(cluster.nodes)
                with PolicyClient(node.policy) as postfix:
                    for client, name, sender, recipient, *_ in [*mails[-5:], *chance.choices(mails[-150:], k=5)]:
                        envelope = {"sender": sender[:1_000], "recipient": recipient, "instance": ""}
                        action = postfix.ask(client_address=client, client_name=name or "", **envelope)
                        actions[node.name][action.partition(" Greylisted")[0].partition(":")[0]] += 1
        print(actions, first.greylist.stats())
        assert first.status()["cluster_time_ms"] - began > 167 * HOUR * 1000
        assert str(released.code) in psutil.Process(released.pid).environ()["PYTHONPATH"]
        assert all(each.keys() >= {"DEFER_IF_PERMIT 4.2.0", "PREPEND X-Greylist", "DUNNO"} for each in actions.values())
        assert [node.client.verify().error() for node in cluster.nodes] == [None] * 3
