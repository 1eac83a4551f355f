"""`greylist learn` reads rotated logs."""

import bz2
import gzip
import json
import lzma
import subprocess
import sys
from compression import zstd
from contextlib import closing

import pytest

from raftcluster.testing import Cluster
from tests.support.builders import make_control_server
from tests.support.commands import run

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

LOG = """\
Jan  8 12:00:00 mx1 postfix/pickup[1]: 4F2: uid=1000 from=<ann>
Jan  8 12:00:00 mx1 postfix/qmgr[2]: 4F2: from=<ann@example.org>, size=300, nrcpt=1 (queue active)
Jan  8 12:00:01 mx1 postfix/smtp[3]: 4F2: to=<bob@example.net>, relay=mx.example.net, status=sent (250 Ok)
"""


def test_compressed_log_is_read_and_a_damaged_one_is_reported(tmp_path):
    with Cluster(1) as cluster, closing(make_control_server(cluster[0], cluster.path(0) / "control.sock")) as server:
        server.start()
        directory = cluster.path(0)
        for suffix, library in {"gz": gzip, "bz2": bz2, "xz": lzma, "zst": zstd}.items():
            file = tmp_path / f"mail.log.1.{suffix}"
            file.write_bytes(library.compress(LOG.replace("bob", suffix).encode()))
            assert json.loads(run(directory, "greylist", "learn", "--json", str(file)).stdout) == {"correspondents": 1}
            file.write_text(LOG)
            assert "is damaged" in run(directory, "greylist", "learn", str(file)).stderr


def test_greylist_commands_load_in_a_python_without_optional_decompressors():
    code = "import sys; sys.modules.update(_bz2=None, _lzma=None, _zstd=None); import raftcluster.cli.greylist"
    subprocess.run([sys.executable, "-c", code], check=True)
