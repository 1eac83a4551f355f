"""The address of a policy server, and the trial checks that show whether it can be measured."""

import os
import re
import socket
from argparse import ArgumentTypeError
from dataclasses import dataclass
from secrets import token_hex
from typing import Final

from benchmarks.live.origins import NO_NAME, RECIPIENT_DOMAIN

TIMEOUT_SECONDS: Final = 10
ANSWER_BYTES: Final = 4096

_INET: Final = re.compile(r"(?:inet:)?((?:\[([\w:.%-]+)\]|([\w.-]+)):([0-9]{1,5}))", re.ASCII)
_REMEDY: Final = (
    "Give the address that check_policy_service has in Postfix's main.cf. By default, a node listens only on "
    "127.0.0.1:10023 of its own host; `ssh -L` can forward that port."
)


class CannotMeasure(Exception):
    """An error that prevents the measurement, with a message for the user."""


@dataclass(frozen=True)
class Target:
    """A policy server."""

    endpoint: str
    """The address as the load client takes it: HOST:PORT, or an absolute path."""
    host_and_port: tuple[str, int] | None = None

    @classmethod
    def parse(cls, text: str) -> Target:
        path = text.removeprefix("unix:")
        if os.path.isabs(path):
            return cls(path)
        match = _INET.fullmatch(text)
        if not match or not 0 < int(match[4]) < 2**16:
            raise ArgumentTypeError(f"{text!r} is not an address; write HOST:PORT, [IPV6]:PORT or unix:/PATH")
        return cls(match[1], (match[2] or match[3], int(match[4])))

    def require_greylisting(self) -> None:
        """Raise `CannotMeasure` unless the server defers new mail from a client without a name."""
        if not self._defers(NO_NAME):
            raise CannotMeasure(
                f"{self.endpoint} did not greylist a new sender, so its writes cannot be counted. Check that "
                "`raftcluster status` shows a quorum, that `raftcluster greylist settings` has training off, and that "
                f"mail to {RECIPIENT_DOMAIN} is not exempt (with recipients=opted-in, opt that domain in)."
            )

    def greylists_named_clients(self) -> bool:
        """Return False if the server exempts clients that look like mail servers, as with `clients=suspicious`."""
        return self._defers("mail.trial.invalid")

    def _defers(self, client_name: str) -> bool:
        request = (
            f"request=smtpd_access_policy\nprotocol_state=RCPT\nclient_address=240.0.0.1\nclient_name={client_name}\n"
            f"sender=trial@trial\nrecipient={token_hex(8)}@{RECIPIENT_DOMAIN}\n\n"
        )
        try:
            answer = self._ask(request.encode())
        except (OSError, UnicodeError) as error:
            reason = getattr(error, "strerror", None) or error
            raise CannotMeasure(f"no answer from {self.endpoint}: {reason}. {_REMEDY}") from None
        if not answer.startswith(b"action="):
            reaction = f"answered {answer[:60].decode('latin-1').strip()!a}" if answer else "closed the connection"
            raise CannotMeasure(f"{self.endpoint} is not a policy server: it {reaction}. {_REMEDY}")
        return answer.lower().startswith((b"action=defer", b"action=4")) and b" 4.3." not in answer

    def _ask(self, request: bytes) -> bytes:
        if self.host_and_port:
            connection = socket.create_connection(self.host_and_port, TIMEOUT_SECONDS)
        else:
            connection = socket.socket(socket.AF_UNIX)
        with connection, connection.makefile("rb") as lines:
            if not self.host_and_port:
                connection.settimeout(TIMEOUT_SECONDS)
                connection.connect(self.endpoint)
            connection.sendall(request)
            return lines.readline(ANSWER_BYTES)
