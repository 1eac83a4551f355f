"""Resolves the members' host names, and remembers the answers, so that the members find each other while DNS is down.

The name always comes first: each use starts a lookup, and each answer replaces the last one of its address family, even
if it arrives late. A stale address does no harm to a dial, because a peer is identified by its certificate. The
firewall and the greylist get the members' addresses from here too.

A lookup cannot be interrupted, and a silent name server blocks it for longer than a whole dial may take. So lookups run
on their own threads, at most one for each name.
"""

import threading
import time
from collections.abc import Collection, Iterable, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from raftcluster.internal.arguments import is_address
from raftcluster.internal.concurrency.threads import has_result, run_on_thread
from raftcluster.transport import sockets

ANSWER_SECONDS: Final = 2.0
"""How long a dial waits for a lookup. It leaves the dial most of `HANDSHAKE_SECONDS`."""
SILENCE_SECONDS: Final = 7.0
"""Time after which a lookup counts as failed. The system's resolver takes 5 s to turn to its second name server."""
FAMILY_SECONDS: Final = 86_400.0
"""How long the answers for a name must lack an address family before its addresses of that family are forgotten."""


class MemberResolver:
    """One node's name lookups. Thread-safe, but the tick thread must not wait for them."""

    def __init__(self, known: Mapping[str, list[str]]) -> None:
        """Start with the `known` IP addresses of each name, as `last_known` returned them before a restart."""
        self._known = dict(known)
        # For each name whose answers lack a known address family: that IP version, and the monotonic time since when.
        self._lacking: dict[str, dict[int, float]] = {}
        # The names whose last awaited lookup failed, or was too slow for a dial.
        self._failing: set[str] = set()
        # The names whose last awaited lookup was answered with "no such name".
        self._denied: set[str] = set()
        # The latest lookup of each name. Its result is whether the answer came in time.
        self._lookups: dict[str, Future[bool]] = {}
        # Guards changes to `_failing`, `_denied` and `_lookups`.
        self._lock = threading.Lock()

    def addresses(self, host: str, *, is_patient: bool = False) -> list[str]:
        """Return the current IP addresses of `host`, or else its last known ones, which may be none.

        This waits for at most `ANSWER_SECONDS`, and not at all if the name is known to fail or to be slow. With
        `is_patient`, it waits for up to `SILENCE_SECONDS` in any case.
        """
        if not _is_name(host):
            return [host]
        with suppress(RuntimeError):  # The process has hit its thread limit.
            if host in self._failing and not is_patient:
                self._start(host)
            else:
                self._check_within([host], SILENCE_SECONDS if is_patient else ANSWER_SECONDS)
        return self._known.get(host, [])

    def check(self, hosts: Iterable[str]) -> set[str]:
        """Look up all `hosts` concurrently, and return those that do not resolve within `SILENCE_SECONDS`.

        Raises `RuntimeError` if a thread cannot be started.
        """
        return self._check_within(hosts, SILENCE_SECONDS)

    def withdrawn(self, hosts: Collection[str], failed: Collection[str]) -> set[str]:
        """Return those of the names that `failed` in `check(hosts)` for which the name server is not to blame.

        A name that has never resolved here is left out, because it may be mistyped, or unknown to this name server.

        The name server works if it denies the name, or if it resolves another one. The second sign is needed because a
        container engine forwards the name of a stopped container to the outside, from where no answer may come.
        """
        vanished = {host for host in failed if host in self._known}
        if any(_is_name(host) and host not in failed and not sockets.is_in_hosts_file(host) for host in hosts):
            return vanished
        return vanished & self._denied

    def _check_within(self, hosts: Iterable[str], seconds: float) -> set[str]:
        lookups = {host: self._start(host) for host in hosts if _is_name(host)}
        wait(lookups.values(), seconds)
        failed = {host for host, lookup in lookups.items() if not has_result(lookup)}
        slow = {host for host in lookups.keys() - failed if not lookups[host].result()}
        denied = {host for host in failed if lookups[host].done() and sockets.is_denial(lookups[host].exception())}
        with self._lock:
            self._failing = self._failing.difference(lookups) | failed | slow
            self._denied = self._denied.difference(lookups) | denied
        return failed

    def last_known(self, hosts: Iterable[str]) -> dict[str, list[str]]:
        """Return the latest answer for each name among `hosts` that has ever resolved."""
        return {host: self._known[host] for host in hosts if host in self._known}

    def _start(self, host: str) -> Future[bool]:
        with self._lock:
            if host not in self._lookups or self._lookups[host].done():
                self._lookups[host] = run_on_thread("raftcluster-lookup", self._look_up, host)
            return self._lookups[host]

    def _look_up(self, host: str) -> bool:
        deadline = time.monotonic() + ANSWER_SECONDS
        found = sockets.look_up(host)
        self._known[host] = [*found, *self._still_known(host, found)]
        return time.monotonic() < deadline

    def _still_known(self, host: str, found: list[str]) -> list[str]:
        """Return the known addresses of `host` that stay although the answer `found` has none of their family.

        glibc reports success if only one of its A and AAAA queries is answered, and no error code reliably tells a
        failed query from a deleted record. So only time does. An answer from /etc/hosts is always complete.
        """
        now = time.monotonic()
        known = {each: ip_address(each).version for each in self._known.get(host, [])}
        missing = set(known.values()) - {ip_address(each).version for each in found}
        before = self._lacking.get(host, {})
        since = self._lacking[host] = {version: before.get(version, now) for version in missing}
        if not missing or sockets.is_in_hosts_file(host):
            return []
        return [each for each, version in known.items() if version in missing and now - since[version] < FAMILY_SECONDS]


def _is_name(host: str) -> bool:
    return bool(host) and not is_address(host)
