"""The restriction for Postfix's main.cf that queries the policy server."""

from math import ceil
from pathlib import Path
from typing import Final

from raftcluster.errors import Refusal
from raftcluster.internal.reporting.loggers import get_queued_logger
from raftcluster.mail.greylist.machine.settings import Unavailable
from raftcluster.mail.policy.protocol import unavailable_action
from raftcluster.mail.postconf import connectable_host, postconf
from raftcluster.transport import sockets

log = get_queued_logger("raftcluster.policy")
WATCHDOG_SECONDS: Final = 5  # Minimum for Postfix's timeout, which must exceed the deadline of a check.
QUEUE_DIRECTORY: Final = "/var/spool/postfix"  # Postfix's default


def postfix_line(address: str, deadline: float, on_unavailable: Unavailable) -> str:
    """Return the restriction to put at the end of Postfix's `smtpd_recipient_restrictions`.

    `address` is `inet:HOST:PORT` or `unix:PATH`. The default action, which Postfix takes when the policy server does
    not answer at all, matches `on_unavailable`.
    """
    default = unavailable_action(on_unavailable)
    attribute = f"default_action={default}" if " " not in default else f"{{ default_action = {default} }}"
    timeout = max(WATCHDOG_SECONDS, ceil(deadline) + 2)
    return f"check_policy_service {{ {to_smtpd_address(address)}, timeout={timeout}s, {attribute} }}"


def to_smtpd_address(address: str) -> str:
    """Return the policy server's `address` in the form in which Postfix's smtpd can reach it.

    smtpd runs in Postfix's queue directory, and in a chroot sees nothing else. A Unix socket below that directory is
    therefore given as a relative path, which works with and without a chroot. For any other Unix socket, a warning
    is logged. An address that stands for all addresses becomes a loopback address.
    """
    kind, _, path = address.partition(":")
    if kind != "unix":
        host, _, port = path.rpartition(":")
        protocols = _parameter("inet_protocols") if host == "[::]" else ""  # No other address is worth a process.
        return f"{kind}:{sockets.text((connectable_host(host.strip('[]'), protocols), int(port)))}"
    queue, socket = Path(queue_directory()).resolve(), Path(path).resolve()
    if socket.is_relative_to(queue):
        return f"unix:{socket.relative_to(queue)}"
    log.warning(
        "%s is out of reach for Postfix's smtpd in a chroot, Debian's default: "
        "choose a socket below Postfix's queue directory, such as --policy unix:%s/private/raftcluster",
        address,
        queue,
    )
    return address


def queue_directory() -> str:
    """Return Postfix's queue directory as reported by `postconf`, or Postfix's default if that fails."""
    return _parameter("queue_directory") or QUEUE_DIRECTORY


def _parameter(name: str) -> str:
    """Return the value of a parameter in main.cf, or "" if `postconf` fails."""
    try:
        return postconf("-xh", name).strip()
    except Refusal:
        return ""
