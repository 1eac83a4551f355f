"""New triplets, their retries and configuration changes at one node, a few a second, for hours."""

import threading
import time
from collections import Counter, deque

from raftcluster.errors import RaftclusterError
from tests.support.policy_client import PolicyClient
from tests.support.served import Served

DELAY_SECONDS = 3
WINDOW_SECONDS = 60
LIVES = 24
"""A run lasts this many lives of a record, so that the tables reach their full size early in the first quarter."""
RETRY_SECONDS = 4.0 * DELAY_SECONDS
"""Long after the delay, whatever the cluster's clock does."""
ABANDONED = 4
"""Every so many strangers never retry: their records expire with the window."""
NETWORKS = 1000
RECONNECT_ASKS = 200
BEHIND_SECONDS = 60.0
"""What it is further behind than this it does not catch up."""
CONFIG_ASKS = 50
CONFIG_KEY = "soak/value"
"""One key, so that its history has reached its bound before the second quarter of a default run begins."""


def greylist_settings(run_seconds: float) -> dict[str, int | str]:
    """Return the settings for a run of this length."""
    return {
        "delay": DELAY_SECONDS,
        "window": WINDOW_SECONDS,
        "life": max(WINDOW_SECONDS + 1, round(run_seconds / LIVES)),  # It must exceed the window.
        "on_unavailable": "defer",
        "auto_allow": 0,
    }


def ask_one_by_one(node: Served, count: int) -> None:
    """Make `count` checks of a few triplets. Each waits for the one before, and so gets a log entry of its own."""
    with PolicyClient(node.policy) as client:
        for number in range(count):
            sender = f"w{number % 50}x@sender.example"
            # Without an instance, no check counts as a repetition, so each adds a result.
            client.ask(client_address="192.0.2.1", sender=sender, recipient="box@example.org", instance="")


class Load(threading.Thread):
    """A thread that asks `per_second` times a second over one connection, and catches up when it has fallen behind.

    `counts` is final when the thread has ended. It may be read earlier too, since the counts only grow.
    """

    def __init__(self, node: Served, number: int, per_second: float, first_at: float) -> None:
        """The first check is due at `first_at`, which is a moment of `time.monotonic()`."""
        super().__init__(name=f"{node.name}c{number}", daemon=True)
        self.counts: Counter[str] = Counter()
        self.wrong: list[str] = []
        """Answers that a stranger must never get."""
        self._node, self._pause = node, 1.0 / per_second
        self._first_at = first_at
        self._ending = threading.Event()
        self._number = 0
        self._waiting: deque[tuple[float, int]] = deque()
        """When whom may retry."""
        self._configured = 0.0

    def end(self) -> None:
        self._ending.set()

    @property
    def asked(self) -> int:
        """Checks that were answered."""
        return sum(count for what, count in self.counts.items() if what.startswith(("strangers", "retries")))

    def run(self) -> None:
        due = self._first_at
        while not self._ending.wait(max(0.0, due - time.monotonic())):
            try:
                with PolicyClient(self._node.policy) as client:
                    for _ in range(RECONNECT_ASKS):
                        due = max(due + self._pause, time.monotonic() - BEHIND_SECONDS)
                        self._ask(client)
                        self._configure()
                        if self._ending.wait(max(0.0, due - time.monotonic())):
                            return
            except (OSError, EOFError) as error:  # it is paused, or a request took too long
                self.counts[f"connection: {type(error).__name__}"] += 1
                self._ending.wait(1.0)

    def _ask(self, client: PolicyClient) -> None:
        now = time.monotonic()
        retries = bool(self._waiting) and self._waiting[0][0] <= now
        if retries:
            _, number = self._waiting.popleft()
        else:
            self._number += 1
            number = self._number
            if number % ABANDONED:
                self._waiting.append((now + RETRY_SECONDS, number))
        action = client.ask(
            client_address=f"10.{number % NETWORKS // 250}.{number % 250}.7",
            sender=f"{self.name}@s{number}.example",
            recipient="box@recipient.example",
            instance=f"{self.name}.{number}.{retries}",
        )
        kind = "deferred" if action.startswith("DEFER_IF_PERMIT") else "passed"
        self.counts[f"{'retries' if retries else 'strangers'} {kind}"] += 1
        if kind == "passed" and not retries:
            self.wrong.append(f"stranger {number} of {self.name} was told {action}")

    def _configure(self) -> None:
        if time.monotonic() - self._configured < CONFIG_ASKS * self._pause:
            return
        self._configured = time.monotonic()
        try:
            self._node.client.config.set(CONFIG_KEY, f"{self._node.name} {'x' * 200}", reason="soak")
            self.counts["configuration changes"] += 1
        except RaftclusterError as error:
            self.counts[f"configuration: {error.code}"] += 1
