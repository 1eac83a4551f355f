"""Programs that use `raftcluster.ssh` on the administrator's host of a site."""

import sys
import textwrap

from tests.e2e.site import KEYS, PASSWORD, SECONDS, USER, SshSite

PRELUDE = f"""
import hashlib, logging, os, sys
from dataclasses import replace
from pathlib import Path
import raftcluster

logging.basicConfig(level=logging.DEBUG)
password = input()
by_password = raftcluster.Login("{USER}", known_hosts=Path("{KEYS}/known_hosts"))
as_root = replace(by_password, user="root", identity=Path("{KEYS}/id"))

def failure(call, *arguments, **options):
    try:
        call(*arguments, **options)
    except raftcluster.RaftclusterError as error:
        return f"{{type(error).__name__}}: {{error.message}}"
    raise AssertionError("it did not fail")

def log_in(*arguments, **options):
    with raftcluster.ssh(*arguments, **options):
        pass
"""


def run(site: SshSite, program: str) -> None:
    """Run a program with assertions on the administrator's host."""
    done = site.admin.run(sys.executable, "-c", PRELUDE + textwrap.dedent(program), stdin=PASSWORD, timeout=SECONDS)
    assert done.returncode == 0, done.stderr
    assert PASSWORD not in done.stdout + done.stderr
