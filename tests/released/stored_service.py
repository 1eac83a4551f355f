"""Files that `record` has a release make, from 0.2 on: a node with replicated objects, shared tables and held mail.

The archive has the data directory, the folder of the shared tables, and a backup, which from 0.3 on contains the held
mail. Its expected.json is as that of `stored`.
"""

import json
import os
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any

import raftcluster
from raftcluster import Node, Service
from tests.released import held_mail, objects
from tests.released.releases import NEWEST
from tests.released.stored import rows
from tests.support.helpers import eventually, free_ports
from tests.support.smtp_server import SmtpServer

TABLES = {
    "recipients.txt": "anna@example.org\nbert@example.org\n",
    "relay.txt": "this host's own\n",
    "large.txt": "".join(f"user{number:06d}@example.org\n" for number in range(20_000)),
}
"""Name -> the text that the host mx1 has."""
SUBJECTS = ("untouched", "released to the first recipient")


def service(release: str, path: Path, shared: Path, release_port: int) -> Service:
    """Return the service of a program for `release`. It writes tables to `shared`, and hands mail to that port."""
    return Service(
        path,
        policy=None,
        machines=objects.machines(release),
        files=shared,
        quarantine=("127.0.0.1", free_ports(1)[0]),
        release=("127.0.0.1", release_port),
        ready_seconds=60,
    )


def read(node: Node) -> dict[str, Any]:
    """Return what is stored about shared tables and held mail, as JSON has it."""
    held = [node.quarantine.show(each.id) for each in node.quarantine.list().messages]
    found = {
        "tables": rows(node.files.stored(), "name node revision author reason"),
        "tables, log": rows(node.files.log(), "name node revision author reason"),
        "held": rows(held, "id captured expires sender digest size reference reason node"),
        "held, recipients": [rows(each.recipients, "number address state") for each in held],
        "ledger": list(objects.Ledger(node).entries.keys()),
    }
    return dict(json.loads(json.dumps(found, default=lambda value: value.hex())))


def has_tables(shared: Path) -> bool:
    """Return True if the folder has each of `TABLES` with its text."""
    return all((shared / name).exists() and (shared / name).read_text() == text for name, text in TABLES.items())


def _fill(node: Node) -> None:
    for module in objects.modules(NEWEST):
        module.fill(node, "anna")
    node.files.put("recipients.txt", "former@example.org\n", author="anna", reason="the first staff")
    node.files.put("recipients.txt", TABLES["recipients.txt"], author="bert", reason="new staff")
    node.files.put("relay.txt", "that of all hosts\n")
    node.files.put("relay.txt", TABLES["relay.txt"], node=node.name)
    node.files.put("large.txt", TABLES["large.txt"])
    node.files.put("gone.txt", "not needed\n")
    node.files.remove("gone.txt")
    for subject in SUBJECTS:
        held_mail.hold(held_mail.port_of(node), subject)
    ids = {each.reason: each.id for each in node.quarantine.list().messages}
    node.quarantine.release(ids[SUBJECTS[1]], 1, author="anna")
    node.quarantine.release(ids[SUBJECTS[1]], 1, author="bert", again=True)
    node.quarantine.export(ids[SUBJECTS[0]], author="bert")
    eventually(lambda: node.quarantine.search(subject=SUBJECTS[0]).messages)  # The directory is to have an index.


def _make(archive: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="raftcluster-stored-") as name, SmtpServer() as postfix:
        os.chdir(name)
        Path("shared").mkdir()
        raftcluster.init("data", cluster="kept", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
        with service(NEWEST, Path(name, "data"), Path(name, "shared"), postfix.port) as running:
            _fill(running.node)
            eventually(lambda: has_tables(Path("shared")))
            running.node.backup("state.backup", with_mail=True)
            expected = {"made": time.time(), "state": read(running.node)}
        Path("expected.json").write_text(json.dumps(expected, indent=1) + "\n")
        with tarfile.open(archive, "w:xz") as packed:
            for each in ("expected.json", "state.backup", "data", "shared"):
                packed.add(each, filter=lambda file: None if file.name.endswith(".sock") else file)


if __name__ == "__main__":
    _make(Path(sys.argv[1]))
