"""The web server's certificate.

The node's own certificate is unsuitable: it has no host name, and its root changes with every generation. The server
therefore creates a self-signed certificate, which the operator may replace. Clients may present a member's certificate.
"""

from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal, Rejected
from raftcluster.internal import limits
from raftcluster.internal.arguments import read_limited
from raftcluster.internal.limits import MIB
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.internal.system.file_status import exists
from raftcluster.node.backend import NodeBackend
from raftcluster.transport import certificates, tls

WEB_PEM_BYTES: Final = 1 * MIB
"""Maximum size of the web server's certificate file, and of its key file."""


log = get_queued_logger("raftcluster.web")

CERTIFICATE: Final = "web/certificate.pem"
KEY: Final = "web/key.pem"
_REMEDY: Final = "provide a certificate and its unencrypted key in PEM format, or remove both files and restart"


class WebCertificate:
    """A TLS context that tracks the certificate file, the key file and the cluster's roots. Not thread-safe."""

    def __init__(self, node: NodeBackend, host: str) -> None:
        """Load the certificate and its key. Raises `Refusal`.

        If there is no certificate yet, create a self-signed one for `host` and the node's names, and a key if needed.
        """
        self._node = node
        self._files = node.directory.path / CERTIFICATE, node.directory.path / KEY
        if not exists(self._files[0]):
            if not exists(self._files[1]):
                node.directory.write(KEY, certificates.new_key())
            names = [node.api.name, node.metadata["advertise"][0], host, "localhost", "127.0.0.1", "::1"]
            key = _read(self._files[1])
            node.directory.write(CERTIFICATE, certificates.self_signed(key, names, limits.WEB_CERTIFICATE_DAYS))
        self._last_error = ""
        self._loaded: object = None
        self._load()

    def refresh(self) -> None:
        """Reload the TLS context if the files or the roots have changed.

        While the files are unusable, such as midway through a copy, the old context is kept.
        """
        try:
            self._load()
            self._last_error = ""
        except Refusal as error:
            if self._last_error != str(error):
                log.warning("%s", error)
            self._last_error = str(error)

    def _load(self) -> None:
        roots = self._node.mesh.roots()
        try:
            contents = [_read(each) for each in self._files]
            if (contents, roots) != self._loaded:
                self.context = tls.web_context(*self._files, roots)
                self.fingerprint = certificates.certificate_hash(contents[0]).hex(":").upper()
                self._loaded = contents, roots
        except OSError as error:
            raise Refusal(
                f"the web server's certificate and its key cannot be used: {tls.reason(error) or error}",
                subject=str(self._files[0]),
                remedy=f"{self._files[0]}: {_REMEDY}",
            ) from error


def _read(file: Path) -> bytes:
    with file.open("rb") as opened:
        try:
            return read_limited(opened, WEB_PEM_BYTES, _REMEDY)
        except Rejected as error:
            raise Refusal(error.message, subject=str(file), remedy=error.remedy) from error
