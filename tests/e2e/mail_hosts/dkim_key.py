"""DKIM signatures, made and verified by Debian's dkimpy in the system's Python."""

import base64
import subprocess
from pathlib import Path
from typing import Final

_SIGN: Final = """\
import dkim, sys
message = sys.stdin.buffer.read()
key = open(sys.argv[1], "rb").read()
fields = [each.encode() for each in sys.argv[2:]]
strictly = (b"simple", b"simple")
signature = dkim.sign(message, b"test", b"far.example", key, canonicalize=strictly, include_headers=fields)
sys.stdout.buffer.write(signature + message)
"""
_VERIFY: Final = """\
import dkim, sys
print(dkim.verify(sys.stdin.buffer.read(), dnsfunc=lambda name, timeout: sys.argv[1].encode()))
"""


def _output(*command: str, given: bytes = b"") -> bytes:
    return subprocess.run(command, input=given, check=True, capture_output=True, timeout=60).stdout


class DkimKey:
    """A new key of the domain far.example."""

    def __init__(self, path: Path) -> None:
        self._path = path
        path.write_bytes(_output("openssl", "genrsa", "-traditional", "2048"))
        public = _output("openssl", "rsa", "-in", str(path), "-pubout", "-outform", "DER")
        self._record = f"v=DKIM1; p={base64.b64encode(public).decode()}"

    def signed(self, message: bytes, *fields: str) -> bytes:
        """Return the message with a signature of its body and these fields, which tolerates no change in them."""
        return _output("/usr/bin/python3", "-c", _SIGN, str(self._path), *fields, given=message)

    def is_verified(self, message: bytes) -> bool:
        return _output("/usr/bin/python3", "-c", _VERIFY, self._record, given=message) == b"True\n"
