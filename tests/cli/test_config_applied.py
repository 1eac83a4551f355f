"""`config applied` also shows what a worker process could not apply."""

import json

import pytest

import raftcluster
from tests.support.commands import run
from tests.support.helpers import eventually, free_ports

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]


def test_worker_callback_error_is_printed_as_a_warning(tmp_path):
    directory = tmp_path / "node"
    socket = tmp_path / "w"
    raftcluster.init(directory, cluster="mail", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    with raftcluster.Service(directory, policy=None, workers=socket) as service, raftcluster.Worker(socket) as worker:
        service.node.wait_ready(30)
        service.node.config.set("scores/tag", "five")
        assert run(directory, "config", "applied").stderr == ""

        worker.config.apply("scores/", lambda values, revision: int(values["scores/tag"]))
        warning = eventually(lambda: run(directory, "config", "applied").stderr)
        assert warning.startswith("warning: mx1: ")
        assert "in a worker, scores/: ValueError" in warning

        as_json = run(directory, "config", "applied", "--json")
        assert as_json.stderr == warning
        assert isinstance(json.loads(as_json.stdout), list)
