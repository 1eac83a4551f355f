"""The `Client` of another host, at a real sshd: its results, errors and rights, and how it waits for the node."""

import sys
import textwrap
from collections.abc import Iterator

import pytest

from tests.e2e import ssh_programs
from tests.e2e.node import READY_SECONDS
from tests.e2e.site import USER, SshSite, bare
from tests.support.helpers import eventually

DIRECTORY = "/var/lib/product"
PRODUCT = f"""
import os, signal, sys
from pathlib import Path
from raftcluster import Service, Standalone

standalone = Standalone(cluster="mail", node=sys.argv[1], listen="0.0.0.0:9777")
with Service("{DIRECTORY}", standalone=standalone, read_group="{USER}", quarantine=True) as service:
    signal.signal(signal.SIGTERM, lambda *_: service.stop())
    Path("/run/product").write_text(str(os.getpid()))
    service.wait()
"""
HELPERS = f"""
import asyncio, pickle, subprocess, threading, time
from concurrent.futures import ThreadPoolExecutor

DIRECTORY = "{DIRECTORY}"
STOP = "pid=$(cat /run/product); kill $pid; while [ -e /proc/$pid/fd/0 ]; do sleep 0.1; done"
START = "setsid {sys.executable} /root/product.py mx1.test </dev/null >/root/product.log 2>&1 &"
here = raftcluster.Client(DIRECTORY)

def raised(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except raftcluster.RaftclusterError as error:
        return error
    raise AssertionError("it did not fail")

def sessions():
    return [pid for file in Path("/proc/self/task").glob("*/children") for pid in file.read_text().split()]
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshSite]:
    """Two standalone hosts, which have their nodes in directories of the same name."""
    with bare(tmp_path_factory.mktemp("client"), 1, 1) as found:
        found.admin.output_of("groupadd", USER)
        found.machines[0].write("/root/.bashrc", "echo Welcome; echo Welcome >&2\n")
        for machine in (found.machines[0], found.admin):
            machine.write("/root/product.py", PRODUCT)
            program = [sys.executable, "/root/product.py", f"{machine.name}.test"]
            machine.start("product", ["env", "RAFTCLUSTER_NAMESERVERS=none", *program])
        for machine in (found.machines[0], found.admin):
            eventually(lambda machine=machine: machine.run("test", "-s", "/run/product").returncode == 0, READY_SECONDS)
        yield found


def run(site: SshSite, program: str) -> None:
    ssh_programs.run(site, HELPERS + textwrap.dedent(program))


@pytest.fixture(params=["perl", "python3"])
def interpreter(site: SshSite, request: pytest.FixtureRequest) -> Iterator[None]:
    """Leave the host with only one of the two programs that can relay."""
    other = "/usr/bin/perl" if request.param == "python3" else "/usr/bin/python3"
    site.machines[0].output_of("mv", other, f"{other}.hidden")
    yield
    site.machines[0].output_of("mv", f"{other}.hidden", other)


@pytest.mark.usefixtures("interpreter")
def test_calls_reach_the_other_host_with_their_usual_results_and_errors(site: SshSite) -> None:
    run(
        site,
        """
        with raftcluster.ssh("mx1.test", replace(by_password, password=password)) as host:
            there = host.client(DIRECTORY, root=True)
            assert (there.name, there.status()["name"], here.name) == ("mx1.test", "mx1.test", "mx2.test")
            there.config.set("only/there", 1)
            assert here.config.keys("only/") == []
            logins = sessions()

            mistakes = [
                lambda client: client.members.remove("nobody"),
                lambda client: client.cluster.join("nonsense"),
                lambda client: client.config.set("a", 1, expect_revision=999),
                lambda client: client.call("no.such.call"),
            ]
            for mistake in mistakes:
                remote, local = raised(mistake, there), raised(mistake, here)
                assert (type(remote), remote.code) == (type(local), local.code), (remote, local)

            with ThreadPoolExecutor(20) as pool:
                assert set(pool.map(lambda _: there.cluster.state(), range(100))) == {"standalone"}
            assert asyncio.run(there.config.aget("only/there")) == 1
            with there.watch_status() as statuses:
                assert next(statuses)["name"] == "mx1.test"
            envelope = raftcluster.Envelope("anna@example.net")
            envelope.rcpt("ben@example.org")
            body = os.urandom(2_000_000).hex("\\n", 30).encode()
            there.quarantine.hold(envelope, b"Subject: large\\r\\n\\r\\n" + body)
            assert sessions() == logins

            there.backup("/root/backup")
            assert Path("/root/backup").stat().st_size > 2_000_000
            Path("/root/backup").unlink()
            host.run(["test", "!", "-e", "/root/backup"], root=True)
            assert raised(there.backups.schedule, "relative").subject == "folder"
            assert password not in host.run("cat /proc/[0-9]*/cmdline /proc/*/environ", root=True, check=False).stdout
        assert sessions() == []
        assert "closed" in raised(there.status).message
        """,
    )
    eventually(lambda: site.machines[0].run("pgrep", "-f", "control.sock").stdout == "", what="the relays have ended")


def test_client_has_the_rights_of_the_account(site: SshSite) -> None:
    run(
        site,
        f"""
        with raftcluster.ssh("mx1.test", by_password, password=password) as host:
            reader = host.client(DIRECTORY)
            assert reader.status()["name"] == "mx1.test"
            assert type(raised(reader.config.set, "a", 1)) is raftcluster.MissingPrivilege
            denied = raised(host.client("/root/node").status)
            assert type(denied) is raftcluster.MissingPrivilege and "root=True" in denied.remedy, denied
            host.run(["install", "-D", "-m", "644", "/root/.ssh/authorized_keys", ".ssh/authorized_keys"], root=True)
        with raftcluster.ssh("{USER}@mx1.test", as_root) as host:
            assert "sudo asks for a password" in failure(host.client(DIRECTORY, root=True).status)
        """,
    )


def test_calls_wait_through_a_join_and_a_restart(site: SshSite) -> None:
    run(
        site,
        """
        with raftcluster.ssh("mx1.test", as_root) as host, ThreadPoolExecutor() as pool:
            there = host.client(DIRECTORY)
            joining = pool.submit(there.cluster.join, here.cluster.invite(there.name))
            while not joining.done():
                there.status()
                time.sleep(0.05)  # This only paces the calls.
            joining.result()
            assert there.cluster_id == here.cluster_id
            there.cluster.leave()

            host.run(STOP)
            waiting = [pool.submit(there.cluster.state), pool.submit(there.config.get, "a", 7)]
            time.sleep(5.5)  # The fault under test: an outage that is longer than the deadline of a read.
            assert [each.result() for each in waiting if each.done()] == []
            host.run(START)
            assert [each.result() for each in waiting] == ["standalone", 7]
        """,
    )


@pytest.mark.nightly
def test_client_gives_up_on_a_missing_node_and_then_stops_logging_in(site: SshSite) -> None:
    run(
        site,
        """
        with raftcluster.ssh("mx1.test", as_root) as host:
            there = host.client(DIRECTORY)
            there.status()
            host.run(STOP)
            error = raised(there.status)
            assert (type(error), error.subject) == (raftcluster.NotRunning, f"mx1.test:{DIRECTORY}"), error
            for _ in range(20):
                time.sleep(0.1)  # No event marks that a login does not happen.
                assert sessions() == []
            host.run(START)
            assert there.status()["name"] == "mx1.test"
        """,
    )


@pytest.mark.nightly
def test_calls_wait_for_a_host_that_refuses_logins_for_a_while(site: SshSite) -> None:
    run(
        site,
        """
        with raftcluster.ssh("mx1.test", as_root) as host, ThreadPoolExecutor() as pool:
            there = host.client(DIRECTORY)
            there.status()
            rules = "type filter hook output priority 0; tcp dport 22 reject with tcp reset;"
            subprocess.run(["nft", "table ip down { chain out {" + rules + "}; }"], check=True)
            assert isinstance(raised(there.cluster.state), raftcluster.OutcomeUnknown)
            waiting = pool.submit(there.cluster.state)
            time.sleep(3)  # The outage is the fault under test.
            subprocess.run(["nft", "delete table ip down"], check=True)
            assert waiting.result() == "standalone"
        """,
    )


def test_forked_child_gets_its_own_sessions_and_a_pickle_is_refused(site: SshSite) -> None:
    run(
        site,
        """
        with raftcluster.ssh("mx1.test", as_root) as host:
            there = host.client(DIRECTORY)
            there.status()
            logins = sessions()
            if (child := os.fork()) == 0:
                name = there.status()["name"]
                there.close()
                os._exit(name != "mx1.test")
            assert os.waitpid(child, 0)[1] == 0
            assert (there.status()["name"], sessions()) == ("mx1.test", logins)
            assert raised(setattr, there, "path", DIRECTORY).subject == "path"
            try:
                pickle.dumps(there)
            except TypeError as error:
                assert "another host" in str(error)
            else:
                raise AssertionError("it was pickled")
        """,
    )
