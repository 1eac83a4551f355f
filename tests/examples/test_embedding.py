"""The pages of docs/python about a node in a program: every program runs and does what its page says.

Each page gets names of its own, so a program fails if it uses a name that only another page defines.
"""

import queue
import re
import signal
import ssl
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

import pytest

from raftcluster import Node, Worker, init, testing
from raftcluster.errors import Rejected
from tests.support import python_pages
from tests.support.features import requested_features
from tests.support.helpers import eventually, free_ports
from tests.support.local_host import LocalHost

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]


@pytest.fixture(autouse=True)
def temporary_directory(monkeypatch: pytest.MonkeyPatch, tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Remove the temporary directories of the programs. `tmp_path` is too long for the sockets in them."""
    tmp_path_factory.getbasetemp()  # Otherwise pytest would make its own folder in the one that is removed.
    with tempfile.TemporaryDirectory() as folder:
        monkeypatch.setattr(tempfile, "tempdir", folder)
        yield


def programs(page: str) -> list[str]:
    return re.findall(r"^```python\n(.*?)^```", python_pages.text(page), re.MULTILINE | re.DOTALL)


def program(page: str, part: str) -> str:
    """Return the one program of the page that contains `part`."""
    (found,) = [each for each in programs(page) if part in each]
    return found


def run(source: str, names: dict[str, Any], **replaced: str) -> None:
    """Run a program with this test's directory and ports, on loopback."""
    replaced["0.0.0.0"] = "127.0.0.1"
    # In one pass: the port 19777 has 9777 in it.
    source = re.sub("|".join(map(re.escape, replaced)), lambda found: replaced[found[0]], source)
    exec(compile(source, "a program of the documentation", "exec", dont_inherit=True), names)  # noqa: S102 - it is ours


def printed_in_comments(source: str) -> list[str]:
    """Return the output that a program promises in the comments after its calls of `print`."""
    return re.findall(r"^ *print\(.*\)  # (.*)$", source, re.MULTILINE)


def in_the_first_block(page: str) -> str:
    """Return the page's first program, with the other blocks appended to its `with` block."""
    first, *others = programs(page)
    return first + textwrap.indent("".join(others), "    ")


def test_embedding_example_creates_and_opens_a_node(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    source = program("embed", "existing_node")
    (port,) = free_ports(1)
    for _ in range(2):
        run(source, {"__name__": "__main__"}, **{"/var/lib": str(tmp_path), "9777": str(port)})
        assert capsys.readouterr().out.splitlines() == printed_in_comments(source)


@pytest.mark.parametrize(
    ("page", "first_lines"),
    [("configuration", []), ("leases", ["scanning invoices", "scanning letters"])],
)
def test_examples_print_their_documented_output(
    page: str, first_lines: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    source = in_the_first_block(page)
    run(source, {"__name__": "embedder"})
    assert capsys.readouterr().out.splitlines() == first_lines + printed_in_comments(source)


def test_mail_examples_print_the_documented_output(capsys: pytest.CaptureFixture[str]) -> None:
    source = in_the_first_block("mail")
    (closed_port,) = free_ports(1)
    names: dict[str, Any] = {"eventually": eventually}
    logged = '    eventually(lambda: "e@example.org" in str(list(cluster[0].maillog.read())))\n'
    run(source + logged, names, **{"10026": str(closed_port)})
    assert capsys.readouterr().out.splitlines() == printed_in_comments(source)


SERVICE = """
import signal

import raftcluster

service = raftcluster.Service("data", workers="data/workers.sock", ready_seconds=60)
signal.signal(signal.SIGTERM, lambda *_: service.stop())
with service:
    print("ready", flush=True)
    service.wait()
"""


def test_service_serves_a_worker_until_a_signal_handler_stops_it(tmp_path: Path) -> None:
    directory = tmp_path / "data"
    with Worker(directory) as worker:  # Neither the node nor its directory exists yet.
        init(directory, cluster="shop", node="a", listen=("127.0.0.1", *free_ports(1)), mail=False)
        with subprocess.Popen([sys.executable, "-c", SERVICE], cwd=tmp_path, stdout=subprocess.PIPE, text=True) as node:
            try:
                assert node.stdout.readline() == "ready\n"
                worker.config.set("shop/greeting", "hello")
                assert worker.config.get("shop/greeting") == "hello"
                leaders: queue.Queue[str | None] = queue.Queue()
                with closing(worker.on_leader(leaders.put)):
                    assert leaders.get(timeout=60) == "a"
            finally:
                node.terminate()
    assert node.returncode == 0
    assert not (directory / "workers.sock").exists()


@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 0), (signal.SIGINT, -signal.SIGINT)])
def test_asyncio_example_shuts_down_on_a_signal(tmp_path: Path, number: int, code: int) -> None:
    init(tmp_path / "data", cluster="shop", node="a", listen=("127.0.0.1", *free_ports(1)), mail=False)
    # A shell ignores SIGINT in background jobs, and their children inherit that.
    command = ["env", "--default-signal=INT", sys.executable, "-c", program("embed", "await_stop")]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as child:
        try:
            assert child.stdout.readline() == "ready\n"
            child.send_signal(number)
            assert child.wait(60) == code
        finally:
            child.kill()
    assert not (tmp_path / "data" / "control.sock").exists()


def test_status_page_example_shows_a_custom_section() -> None:
    port, web = map(str, free_ports(2))
    pages: list[str] = []

    def look_at_the_page(prompt: str) -> None:
        context = ssl.create_default_context(cafile=f"{names['directory']}/web/certificate.pem")
        with closing(HTTPSConnection("127.0.0.1", int(web), context=context, timeout=30)) as connection:
            connection.request("GET", "/")
            pages.append(connection.getresponse().read().decode())

    names: dict[str, Any] = {"input": look_at_the_page}
    run("".join(programs("status-page")), names, **{"9777": port, "9778": web})
    assert names["token"]
    assert ['id="size-members"' in page for page in pages] == [True]


@pytest.mark.nightly
def test_example_tests_in_the_testing_guide_pass(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The program is a module in a file, as on the page, so that the replay can import its class."""
    (tmp_path / "test_visits.py").write_text(program("testing", "class Visits"))
    monkeypatch.syspath_prepend(tmp_path)
    try:
        module = __import__("test_visits")
        module.test_a_host_that_is_cut_off_cannot_count()
    finally:
        sys.modules.pop("test_visits", None)


@pytest.mark.nightly
def test_wizard_test_in_the_testing_guide_passes() -> None:
    names: dict[str, Any] = {}
    exec(program("testing", "standalone=True"), names)  # noqa: S102 - it is ours
    names["test_a_host_takes_the_settings_of_the_cluster_that_it_joins"]()


def test_queue_of_the_configuration_guide_also_works_on_a_worker(
    raft_cluster: Callable[..., testing.Cluster], capsys: pytest.CaptureFixture[str]
) -> None:
    worker = raft_cluster(1).worker(0)
    worker.config.set("antispam/threshold", 6.5)
    source = program("configuration", "config.apply")
    run(source, {"node": worker})
    assert capsys.readouterr().out.splitlines() == printed_in_comments(source)


def test_state_machine_example_runs_and_enables_its_feature_flag(capsys: pytest.CaptureFixture[str]) -> None:
    source = "".join(programs("state-machines"))
    (port,) = free_ports(1)
    here = {"9777": str(port), "HOUR = ": "HOUR = 10**6 * "}  # No hour ends during the test.
    enabled = "    eventually(lambda: is_enabled(node, FEATURE))\n"
    run(source + enabled, {"__name__": "embedder", "eventually": eventually}, **here)
    assert capsys.readouterr().out.splitlines() == printed_in_comments(source)


@pytest.fixture
def limits() -> Any:
    """The page's state machine."""
    names: dict[str, Any] = {"__name__": "embedder"}
    definition, _, _ = program("state-machines", "class Limits:").partition("\ndirectory = ")
    run(definition, names)
    return names["Limits"]


def test_rate_limit_example_counts_per_user_per_hour(limits: Any) -> None:
    host = LocalHost([limits()])
    for user in ("anna", "bob"):
        assert host.propose("limits", ["take", user, 99, 100]) == 1
    with pytest.raises(Rejected, match="anna may send to 100 recipients per hour"):
        host.propose("limits", ["take", "anna", 2, 100])
    assert host.propose("limits", ["take", "anna", 1, 100]) == 0
    for wrong in (["take", "", 1, 100], ["take", "a" * 101, 1, 100], ["take", "anna", 0, 100], ["give"], None):
        with pytest.raises(Rejected, match="malformed"):
            host.propose("limits", wrong)
    host.now += 3_600_000
    assert host.propose("limits", ["take", "anna", 100, 100]) == 0
    assert len(host.tables["limits"].rows["counts"]) == 1, "the last hour's rows are removed"


def test_count_example_counts_all_rows_of_a_large_table(limits: Any) -> None:
    host, names = LocalHost([limits()]), {"Node": Node}
    host.entry("limits", [["take", f"user{number}", 1, 100] for number in range(1_100)])
    run(program("state-machines", "def count(").partition("\nwith ")[0], names)
    assert names["count"](host) == 1_100


def test_rate_limit_is_shared_by_three_nodes(limits: Any) -> None:
    limits.apply.__globals__["HOUR"] *= 10**6  # no hour ends during the test
    with testing.Cluster(3, limits) as cluster:
        left = [cluster[number % 3].propose("limits", ["take", "anna", 10, 100]) for number in range(10)]
        assert left == list(range(90, -1, -10))
        with pytest.raises(Rejected, match="100 recipients per hour"):
            cluster[1].propose("limits", ["take", "anna", 1, 100])


def test_state_machine_can_add_a_table_in_a_rolling_upgrade(limits: Any) -> None:
    class Monthly(limits):  # type: ignore[misc]
        tables = (*limits.tables, "months")

        def apply(self, command: Any, tables: Any, time: int) -> Any:
            if command[0] != "month":
                return super().apply(command, tables, time)
            tables.put("months", command[1].encode(), b"1")
            return True

    with testing.Cluster(2, limits) as cluster:
        feature = "test.months"
        for number in (1, 0):
            cluster.stop(number)
            cluster.start(number, Monthly, features=[feature])
            assert cluster[number].propose("limits", ["take", f"user{number}", 1, 100], deadline=60.0) == 99
            assert cluster[1].verify(deadline=60.0).verdict == "sound", "both versions hold the same"
        first = cluster[0]
        eventually(lambda: [each.name for each in requested_features(first) if each.enabled] == [feature])
        assert first.propose("limits", ["month", "anna"], deadline=60.0) is True
        rows = cluster[1].query("limits", lambda tables, _: tables.scan("months"), consistency="linearizable")
        assert rows == [(b"anna", b"1")]
