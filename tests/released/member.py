"""A program that embeds a node of any version: `python -P member.py DIRECTORY PORT`, with the version as PYTHONPATH.

Each line of input is JSON, a method of `Member` and its arguments; each line of output its `value` or `error`.
"""

import json
import logging
import sys
import threading
from hashlib import sha256
from operator import attrgetter, itemgetter
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import raftcluster
from raftcluster import Node
from raftcluster.codec import pack
from raftcluster.errors import RaftclusterError

SECONDS = 60.0
MAIL: dict[str, Any] = {"client": "192.0.2.7", "recipient": "box@example.org", "deadline": SECONDS}
STEADY = "steady@example.net"


class Member:
    def __init__(self, path: Path, port: int) -> None:
        self.path = path
        self.place: dict[str, Any] = {"node": path.name, "listen": ("127.0.0.1", port)}
        self.verdicts: list[str] = []
        self.machines: list[Any] = []
        self.settings: dict[str, Any] = {}
        self.ending = threading.Event()
        self.mail = threading.Thread(target=self._check_steadily, daemon=True)

    def source(self) -> str:
        return str(Path(raftcluster.__file__).parent.parent)

    def equip(self, release_port: int, release: str) -> None:
        """Have `join` and `open` add objects, shared tables, a quarantine and a worker socket.

        The objects are those of a program for `release`.
        """
        from tests.released import objects
        from tests.support.helpers import free_ports

        shared = self.path.with_suffix(".shared")
        shared.mkdir(exist_ok=True)
        self.modules = objects.modules(release)
        self.machines = objects.machines(release)
        self.settings = {
            "files": shared,
            "quarantine": ("127.0.0.1", free_ports(1)[0]),
            "release": ("127.0.0.1", release_port),
        }

    def init(self) -> None:
        raftcluster.init(self.path, cluster="mail", **self.place)

    def join(self, port: int, token: str) -> None:
        raftcluster.join(self.path, address=("127.0.0.1", port), token=token, machines=self.machines, **self.place)

    def rejoin(self, port: int = 0) -> None:
        raftcluster.rejoin(self.path, address=("127.0.0.1", port) if port else None, machines=self.machines)

    def open(self, keep_entries: int = 10) -> None:
        """By default the log is so short that a member that was away needs a snapshot."""
        modules = [vars(module) for name, module in sys.modules.items() if name.startswith("raftcluster.")]
        kind = next(names["Bounds"] for names in modules if "Bounds" in names)  # Each version has its own place for it.
        not_for_absent = {"absent_seconds": 0} if hasattr(kind, "absent_seconds") else {}
        bounds = kind(checkpoint_keys=20, keep_entries=keep_entries, **not_for_absent)
        self.node = Node.open(self.path, ready_seconds=SECONDS, bounds=bounds, machines=self.machines, **self.settings)
        if self.settings:
            self.workers = raftcluster.WorkerServer(self.node, self.path.with_suffix(".sock"))
            self.workers.start()
        else:
            self.node.quarantine.attach(bytes(range(32)))
        self.mail.start()

    def close(self) -> None:
        if self.settings:
            self.workers.close()
        self.node.close()

    def _check_steadily(self) -> None:
        while not self.ending.wait(0.05):
            self.verdicts.append(self.node.greylist.check(sender=STEADY, **MAIL).action)

    def end_mail(self) -> list[str]:
        assert self.mail.is_alive()
        self.ending.set()
        self.mail.join()
        return self.verdicts

    def counted(self) -> int:
        self.node.wait_ready(SECONDS)
        explained = self.node.greylist.explain(client=MAIL["client"], sender=STEADY, recipient=MAIL["recipient"])
        return sum(row["deferred"] for row in explained["seen_by"])

    def call(self, method: str, *arguments: Any) -> Any:
        """Any method of the node."""
        return attrgetter(method)(self.node)(*arguments)

    def use(self, mark: str) -> None:
        """Change every machine. Safe to repeat."""
        node, greylist = self.node, self.node.greylist
        node.config.set(f"site/{mark}", {"by": mark})
        greylist.configure({"delay": 3600, "text": f"{mark}: wait %s s"})
        greylist.lists.add("allow", "sender-domain", f"{mark}.example", replace=True)
        assert greylist.check(sender=f"a@{mark}.example", **MAIL).action == "pass"
        assert greylist.check(sender=f"{mark}@other.example", **MAIL).action == "defer"
        greylist.records.forget(sender_domain="other.example")
        node.notifications.publish("info", mark)
        node.propose("lease", ["acquire", mark, node.id, node.name, 1_000, 0])
        assert self._acquire_together(mark) == self._acquire_together(mark), "a repetition has the first result"
        envelope = raftcluster.Envelope("a@example.net")
        envelope.rcpt("box@example.org")
        if not self.settings:  # Otherwise the node stores messages itself.
            node.quarantine.capture(envelope, digest=bytes(32), size=5, reference=mark, reason="a virus")

    def _acquire_together(self, mark: str) -> list[Any]:
        """The results of commands with ids that are submitted in one turn of the tick thread."""
        node = self.node
        boxes: dict[str, SimpleQueue[Any]] = {f"{mark}-{n}": SimpleQueue() for n in range(3)}

        def submit(*_: object) -> None:
            for name, box in boxes.items():
                command, request_id = ["acquire", name, node.id, node.name, 1_000, 0], name.encode().ljust(16)
                node.submit(
                    "lease", command, lambda *outcome, put=box.put: put(outcome), id=request_id, deadline=SECONDS
                )

        node.query("lease", submit, consistency="local")
        outcomes = [box.get() for box in boxes.values()]
        for _, error in outcomes:
            if error is not None:
                raise error
        return outcomes

    def use_features(self, mark: str, features: list[str]) -> None:
        """Enable these features, and use their additions. Safe to repeat."""
        node, greylist = self.node, self.node.greylist
        for name in features:
            node.members.enable_feature(name, deadline=SECONDS)
        changes = {"text": mark, "dnsbl": f"{mark}.example", "inherited": "postgrey/24/64/9"}
        node.propose("greylist", ["configure", changes, "", "", None, node.name])
        file = self.path.with_suffix(".list")
        file.write_text(f"/^{mark}[.]relay[.]example$/\n")
        greylist.lists.load(file, about="client")
        assert greylist.check(sender="a@example.com", client_name=f"{mark}.relay.example", **MAIL).action == "pass"
        greylist.correspondents.add([(MAIL["recipient"], f"{mark}@far.example")])
        assert greylist.check(sender=f"{mark}@far.example", client_name="mail.far.example", **MAIL).action == "pass"
        for n in (1, 2):
            host = {"client": f"198.18.{n}.1", "client_name": f"out-{n}.postbote.example"}
            verdict = greylist.check(sender=f"{mark}@shop.example", **MAIL | host)
        assert verdict.reason == "early", "the second host of a pool goes on with the wait"
        self._change_members_and_quarantine(mark)
        self._set_in_pieces(mark)

    def _set_in_pieces(self, mark: str) -> None:
        """Propose the pieces directly, because an upload sends them only to a distant member."""
        value = mark.ljust(100_000, "x")
        packed = pack(value)
        digest = sha256(packed).digest()
        for start in (0, 60_000):
            self.node.propose("config", ["piece", digest, len(packed), 0, start, packed[start:][:60_000]])
        self.node.propose("config", ["transact", [], [["blob", "in-pieces", digest]], "", "", self.node.name])
        assert self.node.config.get("in-pieces") == value

    def _change_members_and_quarantine(self, mark: str) -> None:
        members = self.node.members
        members.prefer([each.name for each in members.list()])  # All are preferred, so the lead stays where it is.
        members.invite(mark, observer=True)
        for each in self.node.tokens.list():
            if each.name == mark:
                self.node.tokens.revoke(each.token_id)
        quarantine = self.node.quarantine
        quarantine.configure({"retention": quarantine.settings().retention + 1})
        held = self.hold(mark)
        assert mark.encode() in quarantine.export(held)
        quarantine.discard_many([held])

    def fill_objects(self, mark: str) -> None:
        with raftcluster.once(mark.encode().ljust(16)):
            for module in self.modules:
                module.fill(self.node, mark)

    def check_objects(self, mark: str, socket: str) -> None:
        """Check them as a worker of the node that has this socket, which may be of another version."""
        from raftcluster.objects import Replicated

        # The checks use up what they find, so they cannot be repeated. Their calls must outlast an election.
        Replicated.__init__.__kwdefaults__["deadline"] = SECONDS
        with raftcluster.Worker(socket, timeout=SECONDS) as worker:
            for module in self.modules:
                module.check(worker, mark)

    def follow_node(self, mark: str, socket: str) -> None:
        """Follow the configuration and collect the metrics, as a worker of the node that has this socket."""
        from tests.support.helpers import eventually

        prefix, key = f"followed/{mark}/", f"followed/{mark}/value"
        updates: SimpleQueue[dict[str, Any]] = SimpleQueue()
        with raftcluster.Worker(socket, timeout=SECONDS) as worker:
            with worker.config.apply(prefix, lambda values, _: updates.put(values)):
                for value in ("first", "second"):  # The worker has its copy by the second, and gets only the change.
                    self.node.config.set(key, value, deadline=SECONDS)
                    while updates.get(timeout=SECONDS) != {key: value}:
                        pass
            collector = raftcluster.MetricsCollector(worker)

            def has_histograms() -> bool:
                return any(family.type == "histogram" for family in collector.collect())

            eventually(has_histograms, SECONDS, "the node's metrics are collected")

    def hold(self, mark: str) -> str:
        """Hand a message with this subject to the node's quarantine, and return its id."""
        from tests.released import held_mail

        held_mail.hold(held_mail.port_of(self.node), mark)
        listing = self.node.quarantine.list(limit=1000, sender=held_mail.SENDER, consistency="linearizable")
        return next(each.id for each in listing.messages if each.reason == mark)

    def check_many(self, count: int) -> None:
        for number in range(count):
            self.node.greylist.check(sender=f"sender{number % (count // 2)}@example.net", **MAIL)

    def serve_control(self) -> None:
        from raftcluster.server.control_server import ControlServer

        extra = [dict] if raftcluster.__version__ < "4" else []
        self.control = ControlServer(self.node, self.path / "control.sock", *extra)
        self.control.start()

    def changes(self) -> list[tuple[str, str]]:
        return [(each.action, each.subject) for each in self.node.members.log()]

    def has_voters(self, count: int) -> bool:
        roles = [each.role for each in self.node.members.list()]
        return roles == ["voter"] * count and self.node.certs.show().pending is None

    def rotate(self) -> None:
        self.node.certs.wait(self.node.certs.rotate())

    def verify(self) -> None:
        self.node.verify().check()

    def logging_nodes(self) -> list[str]:
        return sorted({each.node for batch in self.node.logs(0.0) for each in batch.entries})

    def products(self) -> list[str]:
        return [each["product"] for each in sorted(self.node.status()["members"], key=itemgetter("name"))]

    def enabled(self) -> list[str]:
        return [each.name for each in self.node.members.features() if each.enabled]


def main() -> None:
    logging.basicConfig(level=logging.INFO)
    member = Member(Path(sys.argv[1]), int(sys.argv[2]))
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        try:
            answer = {"value": getattr(member, method)(*arguments)}
        except RaftclusterError as error:
            passing = isinstance(error, raftcluster.Unavailable | raftcluster.OutcomeUnknown)
            answer = {"error": [error.code, error.message, error.subject], "repeat": passing}
        print(json.dumps(answer, default=str), flush=True)


if __name__ == "__main__":
    main()
