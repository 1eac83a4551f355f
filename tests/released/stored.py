"""The files that `record` has a release make: a data directory with some of everything, and a backup of it.

The archive's expected.json holds what `read` found when the archive was made, and `made` is the time at which
everything in it is alive. With `--production` the archive has the directory of a cluster that was made without options,
after one greylist check.
"""

import hashlib
import json
import os
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Any

import msgspec

import raftcluster
from raftcluster import Envelope, Mail, Migration, Node, Service, migration, once
from raftcluster.codec import Value
from raftcluster.machine import Tables
from tests.support.helpers import eventually, free_ports
from tests.support.program import ADDITIONS

PRODUCT = "mail-gateway/4.2"
KEY = bytes(range(32))
"""Seals the envelopes of the quarantine."""
MAIL: dict[str, dict[str, Any]] = {
    name: {"client": f"192.0.2.{number}", "sender": f"{name}@example.net", "recipient": "box@example.org"}
    for number, name in enumerate(("passed", "deferred"), 7)
}
POOL: dict[str, Any] = {"sender": "news@shop.example", "recipient": "box@example.org"}
"""Mail that has passed from one host of a pool."""
REQUEST = "kept for a day"
"""The id of a `once` block whose result is stored."""
BACKUPS = "/proc/self/cwd/backups"
"""The folder of the schedule: an absolute path that a test can put among its own files."""
SETTINGS = {
    "text": "Please wait",
    "spf": "exempt",
    "clients": "all",
    "dnsbl": "dnsbl.example",
    "exempt_providers": False,
    "exempt_roles": False,
    "inherited": "postgrey/24/64/4102444800",
    "known_senders": "none",
    "access_line_delay": 7200,
}
"""Those that need a feature."""


class Counter:
    """A product's own state machine."""

    name, schema, tables = "counter", 1, ("totals",)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Count one more of `command`."""
        key = str(command).encode()
        total = int(tables.get("totals", key) or b"0") + 1
        tables.put("totals", key, str(total).encode())
        return total

    def tick(self, tables: Tables, time: int) -> None:
        """Totals do not expire."""


class Tally(Counter):
    """A state machine that a migration has added."""

    name, schema = "tally", 2


class Antispam(msgspec.Struct):
    """A product's settings."""

    threshold: Annotated[float, msgspec.Meta(ge=0, le=100)] = 5.0
    rules: list[str] = []


def read(node: Node) -> dict[str, Any]:
    """All that is stored, by what it is, as JSON has it."""
    node.quarantine.attach(KEY)
    config, greylist, notes, quarantine = node.config, node.greylist, node.notifications, node.quarantine
    path = Path(node._directory.path)
    entry = "key revision value author reason node number deleted time"
    settings = greylist.settings().values()
    held = [quarantine.show(each.id) for each in quarantine.list().messages]
    logged = [each.entry for batch in raftcluster.read_logs(path, since=0.0) for each in batch.entries]
    found = {
        "node": [node.name, node.id, node.cluster_id],
        "config": {key: config.get(key) for key in config.keys("") if key != "large"},
        "config, of this host": {key: config.local.get(key) for key in config.local.keys("local/")},
        "config, large": hashlib.sha256(str(config.get("large")).encode()).hexdigest(),
        "config, history": rows(config.history("site/motd"), entry),
        "config, log": rows(config.log(limit=100), entry.replace("value ", "")),
        "config, earlier": {key: each.value for key, each in config.at(2, "site/").items()},
        "config, schemas": rows(config.schemas(), "prefix version document"),
        "config, chain": rows([config.verify()], "first last digest bad"),
        "greylist, settings": {key: settings[key] for key in ("delay", "window", "life", "text")},
        "greylist, lists": rows(greylist.lists.show()["entries"], "effect kind pattern comment author"),
        "greylist, triplets": rows(
            greylist.records.show()["records"], "network sender recipient first_ms last_ms expires_ms passed"
        ),
        "notifications": rows(
            notes.list(acknowledged=True), "position time severity text key payload node repeats acknowledged"
        ),
        "notifications, unread": rows(notes.list(), "position"),
        "notifications, consumer": notes.cursor("pager"),
        "quarantine": rows(held, "id captured expires sender digest size reference reason ret envid node"),
        "quarantine, recipients": [rows(each.recipients, "number address orcpt state") for each in held],
        "leases": rows(node.lease.list(), "name node token since kept_until"),
        "members": rows(node.members.list(removed=True), "name node_id role"),
        "members, log": rows(node.members.log(), "number action subject author reason time"),
        "invitations": rows(node.tokens.list(), "token_id name expires revoked used_by"),
        "counter": node.query("counter", lambda tables, _: [list(row) for row in tables.scan("totals", limit=10)]),
        "audit": rows(node.audit(1000), "log number action subject author reason"),
        "mail log": rows(logged, "sequence time category action client sender recipient subject reason"),
        "mail log, SPF": rows((each for each in logged if "spf" in each.record()), "sequence spf"),
        "events": rows(raftcluster.read_events(path), "sequence id time event message"),
    }
    found |= {
        "features": [each.name for each in node.members.features() if each.enabled],
        "product": node.members.facts().product,
        "greylist, settings of features": {key: settings[key] for key in SETTINGS},
        "greylist, files": rows(greylist.lists.files(), "name entries author"),
        "backups": [node.backups.status().get(key) for key in ("folder", "every", "keep")],
        "backups, with mail": node.backups.status().get("with_mail"),
        "quarantine, settings": rows([quarantine.settings()], "retention messages when_full"),
        "members, preferred": node.members.preferred(),
    }
    if Tally.name in node.schemas():
        found["tally"] = node.query(
            Tally.name, lambda tables, _: [list(row) for row in tables.scan("totals", limit=10)]
        )
    return dict(json.loads(json.dumps(found, default=lambda value: value.hex())))


def rows(things: Iterable[Any], fields: str) -> list[list[Any]]:
    """Select these fields of each item, because later versions may add more."""
    return [[each[f] if isinstance(each, dict) else getattr(each, f) for f in fields.split()] for each in things]


def _fill(node: Node) -> None:
    greylist, config, notes = node.greylist, node.config, node.notifications
    greylist.configure({"delay": 1, "text": "Please wait %s s"}, reason="a short one", author="anna")
    eventually(lambda: greylist.check(**MAIL["passed"]).action == "pass")
    greylist.configure({"delay": 3600}, reason="a long one", author="bert")
    assert greylist.check(**MAIL["deferred"]).action == "defer"
    for effect, kind, pattern in (
        ("allow", "client", "198.51.100.0/24"),
        ("greylist", "client-name", "dsl.example.com"),
        ("allow", "sender", "boss@example.com"),
        ("greylist", "sender-domain", "spam.example.com"),
        ("opt-out", "recipient", "postmaster@example.org"),
        ("opt-in", "recipient-domain", "example.org"),
    ):
        greylist.lists.add(effect, kind, pattern, comment=f"{kind} ü", author="anna", reason="all kinds")
    config.set("site/motd", "one", reason="first", author="anna")
    config.set("site/motd", "two", reason="second", author="bert")
    config.set("site/gone", [1, 2.5, None, True, {"a": "ü"}])
    config.delete("site/gone", reason="not needed")
    config.set("site/motd", "here", node=node.name)
    config.register("antispam", Antispam, version=2)
    config.transact(
        [("site/motd", "value", "two")], [("set", "antispam/threshold", 6.5), ("set", "antispam/rules", ["a"])]
    )
    config.set("large", "".join(f"rule {number:06d} reject\n" for number in range(16_000)))
    config.local.set("local/ui/theme", "dark")
    notes.publish("info", "first", key="k1", payload={"code": 7})
    notes.publish("error", "second", key="k2")
    notes.publish("error", "second", key="k2")
    notes.publish("critical", "third", payload=[1, "ü"])
    with notes.subscribe("pager", since=0) as subscription:
        next(subscription)
        next(subscription)
    notes.acknowledge(notes.list()[0].position, author="anna")
    with node.lease("nightly-scan", seconds=30, at_least=86_400):
        pass
    node.quarantine.attach(KEY)
    envelope = Envelope("sender@example.net", ret="HDRS", envid="id-1")
    envelope.rcpt("box@example.org", orcpt="rfc822;alias@example.org")
    envelope.rcpt("two@example.org")
    digest = hashlib.sha256(b"hello").digest()
    node.quarantine.capture(envelope, digest=digest, size=5, reference="store/1", reason="a virus")
    node.maillog.write("antispam", "Deleted", client="192.0.2.7", sender="a@example.net", subject="You have won")
    for total in (1, 2):
        assert node.propose("counter", "apples") == total


def _use_features(node: Node, folder: Path) -> None:
    greylist, clients = node.greylist, folder / "whitelist_clients"
    greylist.configure({"delay": 1})
    eventually(
        lambda: greylist.check(client="203.0.113.7", client_name="out-1.postbote.example", **POOL).action == "pass"
    )
    greylist.configure({**SETTINGS, "delay": 3600})
    assert greylist.correspondents.add([("box@example.org", "friend@far.example")]) == 1
    clients.write_text("partner.example\n/^mx[0-9]+\\.relay\\.example$/\n10.1.0.0/16\n")
    greylist.lists.load(clients, author="anna")
    greylist.lists.add("opt-out", "recipient", "sales@")
    node.backups.schedule(BACKUPS, every="1d", keep=3, with_mail=True)
    node.quarantine.configure({"retention": 14 * 86_400, "messages": 5_000, "when_full": "evict"}, author="anna")
    node.members.confirm_clock(time.strftime("%Y-%m-%d"))
    node.members.prefer([node.name], reason="near the users", author="anna")
    node.members.invite("web1", observer=True, reason="makes reports", author="bert")
    node.members.enable_feature("raftcluster.batches", deadline=60)  # `stored_service` has the objects that use it.
    node.members.enable_feature("raftcluster.pinned-commands", deadline=60)  # It stores nothing but its name.
    node.members.enable_feature("raftcluster.config-pieces", deadline=60)  # Pieces leave the same rows as parts.
    assert node.propose(Tally.name, "pears") == 1
    with once(REQUEST):
        assert node.propose("counter", "plums") == 1


def _log_spf_result(node: Node) -> None:
    """Log a deferral with an SPF result. A check finds none by itself, because the recorders run without DNS."""
    verdict = node.greylist.check(**MAIL["deferred"])
    node.maillog._backend.decided(Mail(**MAIL["deferred"]), verdict, "api", "softfail")


def _second_member(node: Node, folder: Path, address: tuple[str, int]) -> None:
    """Let a member join, become an observer and be removed, and leave an invitation open."""
    path, here = folder / "second", ("127.0.0.1", free_ports(1)[0])
    token = str(node.members.invite("new", reason="a second host", author="anna"))
    how: dict[str, Any] = {"product": PRODUCT, "machines": [Counter(), Migration(new=Tally())]}
    raftcluster.join(path, address=address, token=token, node="new", listen=here, **how)
    with Node.open(path, **how):
        eventually(lambda: len(node.status()["voters"]) == 2)
        eventually(lambda: node.certs.show().pending is None)
        node.members.rename("new", "mx2")
        node.members.set_role("mx2", "observer", reason="too far away", author="bert")
        node.members.remove("mx2", force=True, reason="was a test", author="anna")
    eventually(lambda: node.certs.show().pending is None)
    node.members.invite("mx3", reason="not yet here", author="bert")


def _make(archive: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="raftcluster-stored-") as name:
        folder, address = Path(name), ("127.0.0.1", free_ports(1)[0])
        os.chdir(folder)
        data, saved = folder / "data", folder / "state.backup"
        raftcluster.init(data, cluster="kept", node="mx1", listen=address, product="former/1")
        with Node.open(data, product="former/1", machines=[Counter()]) as node:
            node.members.rename_product(PRODUCT)
        with Service(data, policy=None, product=PRODUCT, machines=[Counter(), Migration(new=Tally())]) as service:
            node = service.node
            node.wait_ready(60)
            _second_member(node, folder, address)
            _fill(node)
            _use_features(node, folder)
            _log_spf_result(node)
            node.maillog.flush()
            node.backup(saved)
            eventually(lambda: [each["event"] for each in raftcluster.read_events(data)].count("backup-taken"))
            expected = {"made": time.time(), "state": read(node)}
            assert expected["state"]["mail log, SPF"]
            unused = ADDITIONS.keys() - {*expected["state"]["features"], migration.FEATURE}
            assert not unused, f"_use_features is to use {unused}, and `read` to find what they store"
        (folder / "expected.json").write_text(json.dumps(expected, indent=1, ensure_ascii=False) + "\n")
        with tarfile.open(archive, "w:xz") as packed:
            for each in ("expected.json", "state.backup", "data"):
                packed.add(folder / each, each, filter=lambda file: None if file.name.endswith(".sock") else file)


def _make_production(archive: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="raftcluster-stored-") as name:
        data = Path(name) / "data"
        (port,) = free_ports(1)
        raftcluster.init(
            data, cluster="production", node="mx1", listen=("127.0.0.1", port), advertise=("localhost", port)
        )
        with Node.open(data) as node:
            assert node.greylist.check(**MAIL["deferred"]).action == "defer"
            eventually(lambda: "known_addresses" in (data / "node.json").read_text())
        with tarfile.open(archive, "w:xz") as packed:
            packed.add(data, "data")


if __name__ == "__main__":
    (_make_production if "--production" in sys.argv else _make)(Path(sys.argv[-1]))
