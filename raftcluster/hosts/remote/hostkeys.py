"""SSH host keys: fetching, comparing, and pinning in known_hosts files.

`ssh-keyscan` does not authenticate a host, because an on-path attacker could answer instead. A fetched key is therefore
shown with its fingerprint, and pinned only after the operator accepts it.
"""

import base64
import binascii
import hashlib
import os
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal, Rejected, Unavailable
from raftcluster.hosts.remote.shell import run
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.limits import MIB
from raftcluster.internal.text_files import to_text
from raftcluster.storage.directory import open_file

KNOWN_HOSTS_BYTES: Final = 16 * MIB
"""Maximum size of a file read for host name completion: enough for 20,000 hosts with three keys each."""


PORT: Final = 22
OTHER_FILE_REMEDY: Final = "name a file for the hosts' keys with --known-hosts"
KNOWN_HOSTS: Final = Path("~/.ssh/known_hosts")
SCAN_SECONDS: Final = 5
KINDS: Final = "ed25519,ecdsa,rsa"


@dataclass(frozen=True, slots=True)
class HostKey:
    """A public key that a host's SSH server presents."""

    kind: str
    """The type of the key, such as `ssh-ed25519`."""
    key: str
    """The key in base64, as it appears in a known_hosts file."""

    @property
    def fingerprint(self) -> str:
        """The fingerprint as `ssh-keygen -l` prints it, which begins with `SHA256:`."""
        digest = hashlib.sha256(base64.b64decode(self.key)).digest()
        return "SHA256:" + base64.b64encode(digest).decode().rstrip("=")

    def line(self, host: str, port: int = PORT) -> str:
        """Return the line of a known_hosts file that trusts this key for the SSH server at `host` and `port`."""
        return f"{known_as(host, port)} {self.kind} {self.key}"


def known_as(host: str, port: int) -> str:
    """Return the name of a server in known_hosts files."""
    return host if port == PORT else f"[{host}]:{port}"


def scan(host: str, port: int = PORT) -> list[HostKey]:
    """Fetch the keys that the server at `host` presents. The list is empty if the server does not answer.

    Raises:
        Refusal: ssh-keyscan cannot be started.
    """
    command = ["ssh-keyscan", "-T", str(SCAN_SECONDS), "-p", str(port), "-t", KINDS, "--", host]
    try:
        return parse_keys(run(command, "", SCAN_SECONDS * 3.0).out)
    except Unavailable:
        return []


def parse_keys(text: str) -> list[HostKey]:
    """Return the keys in known_hosts lines, in the order of `KINDS`. Malformed lines are ignored."""
    found = set()
    for line in text.splitlines():
        parts = line.split()
        if line.startswith("#") or len(parts) < 3:
            continue
        try:
            base64.b64decode(parts[2], validate=True)
        except binascii.Error, ValueError:
            continue
        found.add(HostKey(parts[1], parts[2]))
    return sorted(found, key=lambda each: KINDS.find(each.kind.removeprefix("ssh-").split("-")[0]))


def pin(file: Path, name: str, accepted: Iterable[HostKey]) -> None:
    """Durably append the accepted keys to a known_hosts file, creating it if needed. Raises `Refusal` on failure.

    `name` is the host name under which ssh looks up the keys.
    """
    lines = "".join(f"{each.line(name)}\n" for each in accepted)
    try:
        file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with os.fdopen(
            os.open(file, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600), "a", encoding="utf-8"
        ) as opened:
            opened.write(lines)
            opened.flush()
            os.fsync(opened.fileno())
    except OSError as error:
        raise Refusal(
            f"the hosts' keys cannot be written: {error.strerror}",
            subject=str(file),
            remedy=f"in place of {file}, {OTHER_FILE_REMEDY}",
        ) from error


def host_names(files: Iterable[Path]) -> list[str]:
    """Return the sorted host names in known_hosts files and /etc/hosts, for shell completion.

    Hashed names are skipped, as are files that are too large or unreadable.
    """
    found: set[str] = set()
    for file in files:
        try:
            with open_file(file) as opened:
                content = read_limited(opened, KNOWN_HOSTS_BYTES, "shorten it", str(file))
            text = to_text(content, str(file), "surrogateescape")
        except OSError, Rejected:  # Shell completion has no way to report errors.
            continue
        for line in text.splitlines():
            words = line.partition("#")[0].split()
            if words and not words[0].startswith(("|", "@")):
                names = words[1:] if file.name == "hosts" else words[0].split(",")
                found.update(each.removeprefix("[").partition("]")[0] for each in names)
    return sorted(each for each in found if each and each[0].isalnum() and "*" not in each)
