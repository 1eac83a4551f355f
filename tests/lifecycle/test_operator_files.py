"""`destroy` deletes all that is the node's or its extensions', and nothing else."""

from pathlib import Path

import pytest

import raftcluster
from raftcluster.extension import Extension, NodeContext
from raftcluster.storage.directory import EXTENSION_FOLDERS
from tests.support.commands import run
from tests.support.quarantine_nodes import HOLDING, address, hold, message

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("real_nodes")]

DESTROY = ("destroy", "--this-host", "--confirm", "mail", "--keep-software")


class Spool(Extension):
    name = "spool"
    folders = ("spool",)

    def open(self, context: NodeContext) -> None:
        (context.directory / "spool").mkdir(exist_ok=True)
        (context.directory / "spool" / "letter").write_text("private")


def names(folder: Path) -> set[str]:
    return {each.name for each in folder.iterdir()}


@pytest.mark.parametrize("is_recorded", [True, False], ids=["2.0", "1.0"])
def test_destroy_spares_the_files_of_the_operator_and_frees_the_directory(tmp_path: Path, is_recorded: bool) -> None:
    data = tmp_path / "data"
    raftcluster.init(data, cluster="mail", node="mx1", listen=address())
    (data / "notes.json").write_text("{}")
    (data / "backups").mkdir()
    extensions = [Spool] if is_recorded else []
    with raftcluster.Service(data, extensions=extensions, web="127.0.0.1:0", ready_seconds=60, **HOLDING) as service:
        hold(service.node, message("held"))
        service.node.backup(data / "backups" / "last")
    if not is_recorded:
        (data / EXTENSION_FOLDERS).unlink()

    assert "not the node's: backups, notes.json" in run(data, *DESTROY, "--dry-run").stdout
    run(data, *DESTROY).check_returncode()
    assert names(data) == {"backups", "notes.json"}

    raftcluster.restore(data, data / "backups" / "last", node="mx1", listen=address(), extensions=extensions)
    run(data, *DESTROY).check_returncode()
    assert names(data) == {"backups", "notes.json"}
    raftcluster.init(data, cluster="next", node="mx1", listen=address())


def test_rejoin_leaves_the_files_of_the_operator_and_the_record_of_the_folders(tmp_path: Path) -> None:
    for name in ("mx1", "mx2"):
        raftcluster.init(tmp_path / name, cluster="mail", node=name, listen=address())
    raftcluster.Node.open(tmp_path / "mx2", ready_seconds=60).close()
    (tmp_path / "mx2" / "notes.txt").touch()
    with raftcluster.Node.open(tmp_path / "mx1", ready_seconds=60) as node:
        own = node.members.get(node.id)
        raftcluster.rejoin(tmp_path / "mx2", address=(own.host, own.port), token=str(node.members.invite("mx2")))
    assert {"notes.txt", EXTENSION_FOLDERS, "former"} <= names(tmp_path / "mx2")
    run(tmp_path / "mx2", *DESTROY).check_returncode()
    assert names(tmp_path / "mx2") == {"notes.txt"}
