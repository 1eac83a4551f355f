"""An exception in any background thread of a real node is logged and raises an alarm, and the thread recovers."""

import importlib
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

import raftcluster
from raftcluster.hosts.firewall.nft import Nft
from raftcluster.internal.concurrency import occasional, supervision
from raftcluster.internal.concurrency.background import Background
from raftcluster.internal.concurrency.occasional import Occasional
from raftcluster.internal.system import malloc
from raftcluster.mail.policy.server import PolicyServer
from raftcluster.mail.quarantine.receiver import LmtpReceiver
from raftcluster.node.alarms.health import NodeHealth
from raftcluster.node.alarms.monitor import AlarmMonitor
from raftcluster.server.call_server import CallServer
from raftcluster.server.web.server import WebServer
from raftcluster.storage.directory import DataDirectory
from raftcluster.testing import Cluster
from tests.support import checkout
from tests.support.checkout import module_name
from tests.support.clusters import join_with_retries
from tests.support.helpers import eventually, free_ports

pytestmark = pytest.mark.usefixtures("real_nodes")


class PlantedError(Exception):
    """An injected exception that no component handles specifically."""


def fail(*arguments: object) -> None:
    raise PlantedError("a secret")


@pytest.fixture(autouse=True)
def short_retry_delays(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supervision, "FIRST_RETRY_SECONDS", 0.05)
    monkeypatch.setattr(supervision, "LONGEST_RETRY_SECONDS", 0.2)
    monkeypatch.setattr(supervision, "STEADY_SECONDS", 0.1)
    monkeypatch.setattr("raftcluster.transport.listener._IDLE_SECONDS", 0.2)


def background_classes() -> Iterator[type[Background]]:
    """Yield every subclass of `Background` in the source."""
    for path in checkout.files():
        if path.suffix == ".py" and path.parts[0] in ("raftcluster", "storage", "transport"):
            source = (checkout.ROOT / path).read_text()
            for name in re.findall(r"^class (\w+)\(.*\b(?:Background|Occasional)\b", source, re.MULTILINE):
                yield getattr(importlib.import_module(module_name(str(path))), name)


def health(node: raftcluster.Node) -> NodeHealth:
    return NodeHealth.from_status(node.status())


def alarm(node: raftcluster.Node, subject: str) -> str:
    """Return the text of the alarm `background` about `subject`, as the health of `node` has it."""
    return "".join(each.text for each in health(node).alarms if each.key == ("background", subject))


def has_traceback(caplog: pytest.LogCaptureFixture, thread: str) -> bool:
    records = [each for each in caplog.records if each.threadName == thread and each.exc_info]
    return any(each.exc_info[0] is PlantedError for each in records)


def open_with_all_parts(folder: Path, ports: list[int], running: ExitStack) -> raftcluster.Node:
    """Open mx2 with everything that has a thread. Its `nft` leaves the rules of this host alone."""
    (folder / "nft").write_text("#!/bin/sh\ncat >/dev/null\necho '{\"nftables\": []}'\n")
    (folder / "nft").chmod(0o700)
    with closing(DataDirectory.open(folder / "mx2")) as directory:
        directory.update_node(firewall=True)
    hosts = {"mx1": ("127.0.0.1", ports[0]), "mx2": ("127.0.0.1", ports[1])}
    node = raftcluster.Node.open(
        folder / "mx2",
        ready_seconds=0,
        nameservers="none",
        nft=Nft(str(folder / "nft")),
        roster=raftcluster.Roster("test", hosts, bytes(32), node="mx2"),
        quarantine=("127.0.0.1", ports[2]),
        release=("127.0.0.1", ports[3]),
    )
    running.enter_context(node)
    node.on_leader(lambda leader: None)
    node.config.apply("test/", lambda values: None)
    node.config.local.set("local/maillog/export", f"tcp://127.0.0.1:{ports[3]}")
    with node._supervision.adopting():  # A dedicated `Service` would also change this process's malloc.
        running.callback(malloc.Trimmer().close)
    return node


@pytest.mark.slow
def test_background_threads_recover_from_exceptions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    ports = free_ports(4)
    kinds = set(background_classes()) - {occasional._Waiter}
    parts: list[Background] = []
    construct = Background.__init__

    def construct_broken(part: Background, name: str, **options: Any) -> None:
        construct(part, name, **{**options, "is_needed": True, "first_pause": 0.0})
        # A broken starter would keep the other parts from running at all.
        if supervision.Supervision.current() is not other._supervision and name != "starter":
            defects.setitem(vars(part), "_step", fail)
            parts.append(part)

    with ExitStack() as running:
        raftcluster.init(tmp_path / "mx1", cluster="test", node="mx1", listen=("127.0.0.1", ports[0]))
        other = running.enter_context(raftcluster.Node.open(tmp_path / "mx1", nameservers="none"))
        token = str(other.members.invite("mx2"))
        join_with_retries(
            tmp_path / "mx2", address=other._mesh.address, token=token, node="mx2", listen=("127.0.0.1", ports[1])
        )
        with monkeypatch.context() as defects:
            defects.setattr(Background, "__init__", construct_broken)
            node = open_with_all_parts(tmp_path, ports, running)
            assert {kind for kind in kinds if not any(isinstance(part, kind) for part in parts)} == set()
            for part in parts:
                base = Occasional if isinstance(part, Occasional) else Background
                assert type(part)._run is base._run
                base.start(part)  # Some parts start only with their first work.
                name = part._supervised.name
                eventually(lambda name=name: has_traceback(caplog, name), what=f"the traceback of {name}")
                assert f"the thread {name} has failed with PlantedError" in alarm(node, "mx2")
            assert health(node).level != "ok"
            assert "secret" not in alarm(node, "mx2")
            assert "background" not in other.status()["alarms"]
        for part in parts:
            eventually(lambda part=part: not part._supervised.problem, what=f"the recovery of {part._supervised.name}")
        eventually(lambda: not alarm(node, "mx2"))
        eventually(lambda: len(node.status()["voters"]) == 2)


@pytest.mark.slow
def test_other_members_report_a_background_failure_until_it_is_fixed(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with Cluster(2, mail=False) as cluster:
        node, other = cluster
        with monkeypatch.context() as defects:
            defects.setattr(node._membership.reconciler, "step", fail)
            eventually(lambda: alarm(other, node.name))
            assert not alarm(other, other.name)
        node.certs.rotate()
        eventually(lambda: health(node).level == health(other).level == "ok")


def test_health_check_reports_a_failing_alarm_monitor(monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(1, mail=False) as cluster:
        (node,) = cluster
        with monkeypatch.context() as defects:
            defects.setattr(AlarmMonitor, "_track", fail)
            eventually(lambda: "raftcluster-alarms" in alarm(node, node.name))
            assert health(node).level != "ok"
        eventually(lambda: health(node).level == "ok")


def test_lease_holder_is_notified_when_renewal_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    reasons: list[str] = []
    with Cluster(1, mail=False) as cluster:
        (node,) = cluster
        lease = node.lease("job", on_lost=reasons.append)
        monkeypatch.setattr(lease, "_renew_until_lost", fail)
        lease.acquire()
        assert eventually(lambda: reasons) == ["its renewal failed with PlantedError"]


@pytest.mark.slow
def test_server_thread_failures_are_logged_and_raise_an_alarm(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    own, policy, web, lmtp, release = (f"127.0.0.1:{port}" for port in free_ports(5))
    raftcluster.init(tmp_path / "mx1", cluster="test", node="mx1", listen=own)
    is_broken = True

    def breakable(step: Callable[[Any], Any]) -> Callable[[Any], Any]:
        return lambda server: fail() if is_broken else step(server)

    monkeypatch.setattr("raftcluster.server.web.server.WEB_CERTIFICATE_SECONDS", 0.05)
    monkeypatch.setattr(PolicyServer, "_step", fail)
    monkeypatch.setattr(LmtpReceiver, "_serve", fail)
    monkeypatch.setattr(CallServer, "_sweep", breakable(CallServer._sweep))
    monkeypatch.setattr(WebServer, "_follow_certificate", breakable(WebServer._follow_certificate))
    with raftcluster.Service(
        tmp_path / "mx1", policy=f"inet:{policy}", web=web, quarantine=lmtp, release=release, nameservers="none"
    ) as service:
        for name, fate in {"policy": "ended", "lmtp": "ended", "control": "failed", "web": "failed"}.items():
            eventually(lambda name=name: has_traceback(caplog, f"raftcluster-{name}"))
            assert f"raftcluster-{name} has {fate}" in alarm(service.node, "mx1")
        is_broken = False
        eventually(lambda: "has failed" not in alarm(service.node, "mx1"))
        assert "raftcluster-policy has ended" in alarm(service.node, "mx1")
