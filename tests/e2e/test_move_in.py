"""The move from a real postgrey behind a real Postfix, and from a real Redis. `pytest -s` prints the transcript."""

import io
import re
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftcluster import Rejected
from raftcluster.mail.greylist.importers import redis_db
from tests.e2e.daemons.postfix import DOMAIN, Postfix, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.node import RaftNode
from tests.support.children import Child
from tests.support.helpers import eventually

KNOWN = ("192.0.2.7", "anna@example.net")
SAME_CLIENT = ("192.0.2.7", "bert@example.com")
WAITING = ("198.51.100.7", "carl@example.org")
WHITELISTED = ("198.18.7.1", "dora@partner.example")
UNKNOWN = ("203.0.113.7", "erik@new.example")


def test_migration_imports_the_state_and_settings_of_a_running_postgrey(
    hosts: Hosts, system_log: SystemLog, tmp_path: Path
) -> None:
    postfix = Postfix(hosts, 1, system_log, "check_policy_service inet:127.0.0.1:10041")
    node = RaftNode(hosts, 1, tmp_path)
    environment = ["env", f"MAIL_CONFIG={postfix.configuration}"]

    def run(*command: str) -> str:
        done = hosts.run(1, *environment, *command)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def send(client: str, sender: str) -> int:
        reply = postfix.send(client, sender, f"box@{DOMAIN}").recipient
        print(f"{client:13} {sender:21} {reply.code} {reply.text}")
        return reply.code

    with ExitStack() as stack:
        stack.callback(postfix.close)
        database = stack.enter_context(tempfile.TemporaryDirectory(prefix="postgrey-"))
        shutil.chown(database, "postgrey", "postgrey")
        Path(database, "partners").write_text("198.18.7  # a partner\n")
        options = ["--inet=127.0.0.1:10041", f"--dbdir={database}", "--delay=1", "--auto-whitelist-clients=1"]
        options += ["--greylist-text=Come back in %s s", "--whitelist-clients=/etc/postgrey/whitelist_clients"]
        options += [f"--whitelist-clients={database}/partners"]
        postgrey = hosts.start(1, "postgrey", ["postgrey", *options], tmp_path / "postgrey.log")
        stack.callback(postgrey.kill)
        postfix.launch()
        node.init()
        log = tmp_path / "serve.log"
        serve = node.words("serve", "--policy", "inet:127.0.0.1:9781", "--deadline", "15s")
        stack.callback(hosts.start(1, "raftcluster", serve, log).stop)
        postfix.wait()
        eventually(Path(database, "postgrey_clients.db").exists, 60, "postgrey runs")
        print("\n# postgrey", *options)
        assert [send(*WAITING), send(*KNOWN)] == [450, 450]
        eventually(lambda: send(*KNOWN) == 250, 60, "the retry passes")
        eventually(lambda: "check_policy_service" in log.read_text(), 60, "the node serves")

        declined = hosts.run(1, *environment, *node.words("postfix", "lines"))
        assert "10041, which seems to be another greylister" in declined.stderr  # Only the process shows that.

        said = run(*node.words("greylist", "move-in", "postgrey", database))
        print(f"# raftcluster greylist move-in postgrey {database}\n{said}")
        (line,) = re.findall(r"^smtpd_.*", said, re.MULTILINE)
        assert "10041" not in line
        assert re.search(r"delay\W+1 s\W+3 min\W+1 s", said), "durations have a unit"
        run("postconf", "-e", line)
        postfix.reload()
        postgrey.kill()
        print("# postconf -e THAT-LINE; postfix reload; postgrey is killed")
        run(*node.words("postfix", "check"))
        assert send(*UNKNOWN) == 450
        assert [send(*mail) for mail in (KNOWN, SAME_CLIENT, WAITING, WHITELISTED)] == [250] * 4
        assert node.json_of("greylist", "settings")["text"] == "Come back in %s s"
        print(f"# raftcluster logs\n{node.output_of('logs')}")

        files = {path: path.read_bytes() for path in Path(database).iterdir()}
        (tmp_path / "options").write_text(" ".join(options))
        stopped = node.json_of("greylist", "move-in", "postgrey", database, "--config", str(tmp_path / "options"))
        assert (stopped["passed"], stopped["waiting"], stopped["allowed_clients"]) == (1, 1, 1)
        assert {path: path.read_bytes() for path in Path(database).iterdir()} == files


def test_import_reads_the_same_data_from_a_redis_server_and_its_dump(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    socket = str(tmp_path / "s")
    command = ["redis-server", "--port", "0", "--unixsocket", socket, "--dir", str(tmp_path), "--requirepass", "test"]
    server = Child("redis", command, tmp_path / "redis.log")
    try:
        eventually(lambda: "accept connections" in server.tail(), 60, "Redis listens")
        with pytest.raises(Rejected, match="REDISCLI_AUTH"):
            list(redis_db.from_server(socket, "rgm*"))
        monkeypatch.setenv("REDISCLI_AUTH", "test")
        script = b"setex rgma 86400 1790000000\nset rgmb 5\nhset other a 1\nsave\n"
        subprocess.run(["redis-cli", "-s", socket], input=script, check=True, capture_output=True)
        (key, value, expires), lasting = sorted(redis_db.from_file(io.BytesIO((tmp_path / "dump.rdb").read_bytes())))
        assert (key, value, lasting) == (b"rgma", b"1790000000", (b"rgmb", b"5", None))
        first, second = redis_db.from_server(socket, "rgm*")
        assert (first[:2], second) == ((key, value), lasting)
        assert first[2] == pytest.approx(expires, abs=60)
    finally:
        server.kill()
