"""The manual's `ServiceProcess` under gunicorn, and as a service without root on three hosts with their firewalls."""

import configparser
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import raftcluster
from raftcluster.internal.system.launcher import lock_holder
from tests.e2e.hosts import Hosts
from tests.e2e.mail_hosts.files_hosts import IS_PUBLIC
from tests.support import python_pages
from tests.support.children import Child
from tests.support.helpers import eventually, free_ports

SECONDS = 60.0
NOBODY = 65534
WEB_APP = """
from gateway import Gateway
from raftcluster import Worker

gateway = Gateway(Worker("data"))


def application(request, start):
    start("200 OK", [])
    return [gateway.rcpt("192.0.2.7", request["PATH_INFO"][1:] + "@example.net", "ben@example.org").encode()]
"""


def write(folder: Path, files: dict[str, str]) -> None:
    for name, source in files.items():
        (folder / name).write_text(source)


def test_node_under_gunicorn_outlives_workers_and_ends_with_the_master(tmp_path: Path) -> None:
    (configuration,) = python_pages.blocks("gunicorn")
    write(tmp_path, {**python_pages.PRODUCT_FILES, "gunicorn.conf.py": configuration, "web.py": WEB_APP})
    node_port, port = free_ports(2)
    raftcluster.init(tmp_path / "data", cluster="gateway", node="a", listen=("127.0.0.1", node_port))
    words = [sys.executable, *f"-m gunicorn --bind 127.0.0.1:{port} --workers 2 web".split()]
    command = ["env", f"--chdir={tmp_path}", f"HOME={tmp_path}", "RAFTCLUSTER_NAMESERVERS=none", *words]

    def is_greylisted(sender: str) -> bool:
        try:
            with closing(HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection:
                connection.request("GET", f"/{sender}")
                return connection.getresponse().read().startswith(b"450 4.2.0")
        except ConnectionError:
            return False

    def start() -> tuple[Child, int]:
        master = Child("gunicorn", command, tmp_path / "log")
        running.callback(master.stop)
        eventually(lambda: master.alive() and is_greylisted("anna"), SECONDS)
        return master, lock_holder(tmp_path / "data")

    with ExitStack() as running:
        master, node = start()
        workers = eventually(lambda: len(found := master.counters.children()) == 3 and found, SECONDS)
        master.process.send_signal(signal.SIGHUP)  # The master reads its file again, and replaces its workers.
        eventually(lambda: [each.pid for each in workers if each.is_running()] == [node], SECONDS)
        eventually(lambda: is_greylisted("ben"), SECONDS)
        assert master.stop(SECONDS) == 0
        assert lock_holder(tmp_path / "data") is None
        assert "without closing" not in master.log.read_text()

        master, node = start()
        os.kill(node, signal.SIGKILL)
        assert master.process.wait(SECONDS) == 0
        assert f"the node's process {node}" in master.log.read_text()


@pytest.mark.nightly
def test_service_of_the_guide_runs_on_three_hosts_with_one_capability(hosts: Hosts) -> None:
    """`setpriv` gives the product the user and the capability that systemd would."""
    (text,) = python_pages.blocks("tutorial", "ini")
    unit = configparser.ConfigParser()
    unit.read_string(text.replace("\\\n", ""))
    service = unit["Service"]
    capability = "+" + service["AmbientCapabilities"].removeprefix("CAP_").lower()
    if not IS_PUBLIC:
        capability += ",+dac_read_search"  # The checkout is in root's home.
    user = f"setpriv --pdeathsig KILL --reuid {NOBODY} --regid {NOBODY} --clear-groups".split()
    user += ["--inh-caps", capability, "--ambient-caps", capability]
    with ExitStack() as running:
        top = Path(running.enter_context(tempfile.TemporaryDirectory()))  # The user cannot enter `tmp_path`.
        top.chmod(0o755)
        write(top, python_pages.PRODUCT_FILES)
        line = service["ExecStart"].replace("/opt/gateway/.venv", sys.prefix).replace("/opt/gateway", str(top))
        (top / "gateway.service").write_text(text.replace("/opt/gateway/.venv", sys.prefix))
        subprocess.run(["systemd-analyze", "verify", top / "gateway.service"], check=True)
        products = []
        for number in hosts.numbers:
            home = top / f"host{number}"
            home.mkdir(0o700)
            shutil.chown(home, NOBODY)
            words = shlex.split(
                line.replace("/var/lib/gateway", str(home)).replace("mx1.example.org", hosts.address(number))
            )
            command = hosts.command(number, [*user, "env", f"--chdir={home}", "RAFTCLUSTER_NAMESERVERS=none", *words])
            products.append(Child(f"mx{number}", command, top / f"{number}.log", pipes=True))
            running.callback(products[-1].stop, SECONDS)
        assert [each.line(SECONDS) for each in products] == ["ready"] * 3
        directories = [top / f"host{number}/data" for number in hosts.numbers]
        subprocess.run([sys.executable, top / "wizard.py", *directories], check=True, timeout=2 * SECONDS)
        eventually(lambda: len(raftcluster.Client(directories[0]).status()["voters"]) == 3, SECONDS)
        for number in hosts.numbers:
            assert "table inet raftcluster_" in hosts.run(number, "nft", "list", "tables").stdout
