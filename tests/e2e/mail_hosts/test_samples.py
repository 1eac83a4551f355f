"""Sample messages of mail libraries arrive after a release as they do unmarked.

The samples are those of CPython's `test_email`, and the files `*.eml` and `msg_*.txt` below the folders that the
variable MAIL_SAMPLES names, with colons between them.
Debian has CPython's in the package libpython3.11-testsuite.
"""

import os
import re
from pathlib import Path

import pytest

from tests.e2e.daemons.dovecot import Stored
from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.mail_hosts.mail_site import BULK, ORDINARY, mail_site, without_traces

pytestmark = pytest.mark.nightly(part="mail-hosts")

ANN = f"ann@{DOMAIN}"
CPYTHON = Path("/usr/lib/python3.11/test/test_email/data")


def samples_in(folder: Path) -> list[Path]:
    found = sorted([*folder.rglob("*.eml"), *folder.rglob("msg_*.txt")])
    assert found, f"there are no samples in {folder}"
    return found


def as_transmitted(path: Path) -> bytes:
    """Return the file with the line ends of SMTP."""
    return re.sub(rb"\r?\n", b"\r\n", path.read_bytes())


def with_former_marks(released: Stored) -> Stored:
    """Give their names back to the marks that a sample has brought along from some other filter."""
    return released._replace(content=re.sub(rb"(?m)^([Xx]-)Released-(?!Spam: Yes$)", rb"\1", released.content))


def test_quarantine_and_release_preserve_message_content(system_log: SystemLog, tmp_path: Path) -> None:
    folders = [CPYTHON, *(Path(each) for each in os.environ.get("MAIL_SAMPLES", "").split(":") if each)]
    changed: list[Path] = []
    with mail_site(system_log, tmp_path) as site, site.running():
        for folder in folders:
            samples = samples_in(folder)
            before = len(changed)
            for path in samples:
                (unmarked,) = site.send(ORDINARY, [ANN], as_transmitted(path))
                assert site.send(BULK, [ANN], as_transmitted(path)) == [], path
                (released,) = site.release_all()
                assert released.folder == "INBOX", path  # Its twin is in Junk if the sample has a mark of its own.
                if without_traces(with_former_marks(released)).content != without_traces(unmarked).content:
                    changed.append(path)
                    (tmp_path / f"{path.name}.unmarked").write_bytes(unmarked.content)
                    (tmp_path / f"{path.name}.released").write_bytes(released.content)
            print(f"{folder}: {len(samples)} samples, {len(changed) - before} changed")
    assert changed == [], f"both forms of each are in {tmp_path}"
