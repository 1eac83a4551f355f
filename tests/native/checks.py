"""A seeded run of a greylist, printed line by line: `python -m tests.native.checks FIRST_SEED SEEDS ENTRIES`.

The APIs of two nodes share an applier over real tables. The run has checks of usual and odd mails, damaged commands,
changes of settings and lists, expiry, and checkpoints that go through runs. The output must be the same with and
without the C extension.
"""

import hashlib
import logging
import sys
import tempfile
import threading
import time
from pathlib import Path
from random import Random

from raftcluster import codec
from raftcluster.consensus import operations
from raftcluster.consensus.applier import Applier
from raftcluster.errors import RaftclusterError, Unavailable
from raftcluster.internal.machines.feature_gate import FeatureGate
from raftcluster.mail.greylist.activity import Activity
from raftcluster.mail.greylist.dns.nameservers import Nameservers
from raftcluster.mail.greylist.dns.results import DnsResults, SpfResult
from raftcluster.storage.runs import RunBounds
from raftcluster.storage.tables import LmdbTableStore
from tests.native.settings import draw_changes
from tests.support.builders import make_greylist
from tests.support.helpers import memory
from tests.support.parts import backend_of
from tests.support.program import FEATURE_OF, GREYLIST_FEATURES, all_machines

USUAL = {
    "client": ["192.0.2.7", "192.0.3.9", "198.51.100.200", "2001:db8::1"],
    "client_name": [None, "", "unknown", "mx1.example.com", "Out2.Example.com", "dsl-1-2.example.net"],
    "sender": ["anna@example.com", "Bob.X@Example.com", "", "list-4711+x@example.net", "a@xn--bcher-kva.example"],
    "recipient": ["box@example.org", "Eve+shop@example.org", "b@bücher.example"],
}
ODD = {
    "client": ["", "192.0.2.07", "::ffff:192.0.2.7", "1.2.3", None, b"192.0.2.7"],
    "client_name": ["mail-a.google.com", "MX1.example.com.", "ü.example", "x" * 300, 5],
    "sender": [
        "<>",
        "prvs=0123456789=anna@example.com",
        "PRVS=anna=0812cafe34@example.com",
        "a\n@b",
        "\udcff@b",
        "\ud800",
        "𝕒" * 255,
        "a" * 7000,
        "a@" + "\ufdfa\ufdfa\ufdfa." * 62,
        b"a@b.c",
        None,
    ],
    "recipient": ["", "postmaster@example.org", "𝕒" * 255, "b" * 256, b"box@example.org", 1],
    "instance": ["", "\ud800", "i" * 300, 7],
    "authenticated": [True, 0],
    "spf_pass": [True, None],
    "deadline": [5, "1", float("nan"), 1e6],
}
SHORT_LIVED = ("clients", "recipients", "replicate", "inherited")
"""Settings that divert mail from the usual path, and so last only for a few entries."""
LISTED = [
    ("client", "192.0.3.0/24"),
    ("client-name", "example.com"),
    ("client-name", r"/^dsl.*\.net$/"),
    ("sender", "anna@example.com"),
    ("recipient", "eve@example.org"),
]
SPF_RESULTS = [SpfResult("none"), SpfResult("fail"), SpfResult("pass", "range", ("example.com",))]
PAUSES_MS = [0, 1, 1, 10, 1_000, 30_000, 60_000, 180_000, 3_600_000]


class Log:
    """A log that applies all pending commands as one entry."""

    def __init__(self, store):
        self.store, self.applier = store, Applier(all_machines(), store, 300, 0)
        self.index, self.now, self.waiting, self.listeners, self.is_closed = 1, 1_750_000_000_000, [], [], False
        self.applies_at_once = False

    def apply(self):
        waiting, self.waiting, groups = self.waiting, [], {}
        self.index += 1
        for machine, request_id, command, callback in waiting:
            key = (
                machine,
                request_id or hashlib.md5(f"{self.index}{machine}".encode()).digest(),
                request_id and len(groups),
            )
            groups.setdefault(key, []).append((command, callback))
        packed = [
            codec.pack([*key[:2], self.index, [command for command, _ in group]]) for key, group in groups.items()
        ]
        answers, machines = self.applier.apply((b"\0" + operations.encode_entry(self.now, packed), self.index, 1))
        for machine, listener in self.listeners:
            if machine in machines:
                listener(self.index)
        for (request_id, results), group in zip(answers, groups.values(), strict=True):
            for result, (command, callback) in zip(results, group, strict=True):
                print("applied", request_id.hex(), ascii(command), ascii(result))
                callback(None if result[0] else result[1], operations.error_of(result))

    def checkpoint(self):
        """Start a checkpoint, or finish the one in progress."""
        overlay, done = self.applier.overlay, threading.Event()
        if overlay.frozen:
            overlay.release()
            return
        print("keys", overlay.keys)
        self.store.checkpoint(overlay.freeze(self.index, b"anchor"), lambda _: done.set())
        assert done.wait(60)

    def enable_features(self):
        overlay = self.applier.overlay
        overlay.begin()
        overlay.view("cluster", ["facts"]).put("facts", b"enabled", codec.pack(sorted(set(FEATURE_OF.values()))))
        overlay.commit()


class Host:
    def __init__(self, log, name):
        self.log, self.id, self.name = log, name, name

    def submit(self, machine, command, callback, *, id=None, deadline=None):
        if self.log.is_closed:
            raise Unavailable("the node is closed")
        self.log.waiting.append((machine, id, command, callback))
        if self.log.applies_at_once and type(command) is bytes:
            self.log.apply()

    def propose(self, machine, command, *, id=None, deadline=None):
        answer = []
        self.submit(machine, command, lambda *both: answer.extend(both), id=id)
        self.log.apply()
        if answer[1]:
            raise answer[1]
        return answer[0]

    def query(self, machine, read, **_):
        return read(self.log.applier.tables(machine), self.log.now)

    def on_apply(self, machine, callback):
        self.log.listeners.append((machine, callback))


def damaged(data, chance):
    """Return the data with a byte changed, added or removed, or cut short."""
    at, byte = (
        chance.choice([32, len(data) - 1, chance.randrange(len(data) + 1)]),
        chance.randrange(chance.choice([128, 256])),
    )
    return data[:at] + chance.choice(
        [bytes([byte]) + data[at + 1 :]] * 3 + [bytes([byte]) + data[at:], data[at + 1 :], b""]
    )


def act(log, greylist, mails, chance):
    mail = {name: chance.choice(values) for name, values in USUAL.items()}
    if chance.random() < 0.5:
        mail["sender"] = f"user{chance.randrange(10**6)}@example.com"
    if mails and chance.random() < 0.6:
        mail |= {name: value for name, value in chance.choice(mails[-200:]).items() if chance.random() < 0.95}
    mails.append(dict(mail))
    if chance.random() < 0.3:
        mail["instance"] = f"{log.index}.{chance.randrange(20)}"
    if chance.random() < 0.1:
        name = chance.choice(list(ODD))
        mail[name] = chance.choice(ODD[name])
    log.is_closed, lot = chance.random() < 0.005, chance.random()
    if lot < 0.003:
        print(greylist.configure(draw_changes(chance, 3)))
    elif lot < 0.004:
        print(greylist.lists.add(chance.choice(["allow", "greylist"]), *chance.choice(LISTED), lifetime=7_200))
    elif lot < 0.006:
        print(greylist.correspondents.add([(mails[-1]["recipient"], mails[-1]["sender"])]))
    elif lot < 0.008:
        log.waiting.append(("greylist", None, ["forget", {"sender": mails[-1]["sender"]}, "", "", ""], lambda *_: None))
    elif lot < 0.08 and log.waiting and type(last := log.waiting[-1][2]) is bytes:
        log.waiting.append(("greylist", None, damaged(last, chance), lambda *_: None))
    elif lot < 0.1 and backend_of(greylist).dns is None:  # Nobody would apply the repetition that it waits for.
        log.applies_at_once = True
        try:
            print("verdict", ascii(greylist.check(**mail)))
        finally:
            log.applies_at_once = False
    else:
        greylist.submit(lambda *answer: print("verdict", ascii(answer)), **mail)


def burst(log, greylist):
    """Fill one entry with first attempts only."""
    log.apply()
    for number in range(150):
        mail = {
            "client": "203.0.113.1",
            "sender": f"new{log.index}.n{number}@example.com",
            "recipient": "box@example.org",
        }
        greylist.submit(lambda *answer: print("verdict", ascii(answer)), **mail)


def run_scenario(seed, entries, store):
    chance, log, mails = Random(seed), Log(store), []
    time.monotonic = lambda: log.now / 1000
    activity, gate = Activity(time.monotonic), FeatureGate(log.applier.tables("cluster"), GREYLIST_FEATURES)
    greylists = [
        make_greylist(
            Host(log, name),
            on_decided=lambda mail, verdict, _: activity.add(mail, verdict),
            gate=gate,
            nameservers=servers,
        )
        for name, servers in (("one", None), ("two", Nameservers.of("127.0.0.1") if seed % 2 else None))
    ]
    if dns := backend_of(greylists[1]).dns:
        dns.lookups.look_ahead = lambda question: print("look ahead", ascii(question))
        dns.lookups.ask = lambda question, deadline, on_results, *_: on_results(DnsResults(chance.choice(SPF_RESULTS)))
    for entry in range(entries):
        if entry == entries // 10:
            log.enable_features()
        for _ in range(chance.randrange(40)):
            try:
                act(log, chance.choice(greylists), mails, chance)
            except RaftclusterError as error:
                print("raised", ascii(error))
        changed = backend_of(greylists[0]).settings.fresh().changes
        if entry % 4 == 0 and (restored := {name: None for name in SHORT_LIVED if name in changed}):
            log.is_closed = False
            print(greylists[0].configure(restored))
        if chance.random() < 0.02:
            burst(log, greylists[0])
        log.apply()
        log.now += chance.choice(PAUSES_MS) * (500 if chance.random() < 0.03 else 1)
        if chance.random() < 0.3:
            log.checkpoint()
    print("activity", activity.counts(), activity.rates())
    for table in log.applier.table_names:
        for key, value in log.applier.overlay.scan(table, limit=10**7):
            print("row", table, key.hex(), value.hex())


if __name__ == "__main__":
    first, seeds, entries = map(int, sys.argv[1:])
    logging.disable()
    for seed in range(first, first + seeds):
        print("seed", seed)
        with tempfile.TemporaryDirectory(dir=memory()) as folder:
            store = LmdbTableStore(Path(folder, "tables"), bounds=RunBounds(8, 1, 64, 3, 3, slice_keys=32))
            run_scenario(seed, entries, store)
            store.close()
