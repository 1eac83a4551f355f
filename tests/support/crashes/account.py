"""The requests and acknowledgements of a cluster's callers, and the counts that its tables must therefore hold."""

from collections import Counter
from collections.abc import Sequence

from tests.support.crashes.writer import IN_FLIGHT, TRIPLETS, triplet_of

LOST = "an acknowledged one is lost"
TWICE = "one was applied twice"


class Account:
    """Tracks the writes of consecutive rounds.

    For each round call `begin`, then `acknowledge`, then `compare` any number of times, and then `settle`.
    """

    def __init__(self, seed: int, nodes: int) -> None:
        self.seed = seed
        self.round = -1
        self.total = 0
        """Checks acknowledged in all rounds."""
        self._before: Counter[int] = Counter()
        """The number of checks per triplet in all completed rounds."""
        self._acknowledged: list[set[int]] = [set() for _ in range(nodes)]
        self._stopped: set[int] = set()

    def begin(self) -> int:
        """Start a round, and return its number."""
        self.round += 1
        self._acknowledged = [set() for _ in self._acknowledged]
        self._stopped = set()
        return self.round

    def acknowledge(self, node: int, number: int) -> None:
        self.total += number not in self._acknowledged[node]
        self._acknowledged[node].add(number)

    def stopped(self, node: int) -> None:
        """Record that the node has no unacknowledged checks."""
        self._stopped.add(node)

    def acknowledged(self, node: int) -> list[int]:
        """Return the numbers of the checks that the node acknowledged in this round, in ascending order."""
        return sorted(self._acknowledged[node])

    def unknown(self, node: int) -> list[int]:
        """Return this round's checks that were submitted but not acknowledged. They may have been applied."""
        numbers = self._acknowledged[node]
        asked = 0 if node in self._stopped else len(numbers) + IN_FLIGHT
        return sorted(set(range(asked)) - numbers)

    def compare(self, counts: Sequence[int]) -> list[str]:
        """Return a message for each triplet whose count shows a lost or a duplicated check."""
        least = self._before + Counter(
            triplet_of(self.seed, self.round, node, number)
            for node, numbers in enumerate(self._acknowledged)
            for number in numbers
        )
        most = least + Counter(
            triplet_of(self.seed, self.round, node, number)
            for node in range(len(self._acknowledged))
            for number in self.unknown(node)
        )
        assert len(counts) == TRIPLETS, f"{len(counts)} counts for {TRIPLETS} triplets"
        return [
            f"round {self.round}, triplet {triplet}: {count} checks counted, "
            + (LOST if count < least[triplet] else TWICE)
            + f" ({least[triplet]} to {most[triplet]} would be right)"
            for triplet, count in enumerate(counts)
            if not least[triplet] <= count <= most[triplet]
        ]

    def settle(self) -> None:
        """Complete the round. Every submitted check must have been acknowledged, possibly after a retry."""
        assert not any(self.unknown(node) for node in range(len(self._acknowledged)))
        self._before += Counter(
            triplet_of(self.seed, self.round, node, number)
            for node, numbers in enumerate(self._acknowledged)
            for number in numbers
        )
        self._acknowledged = [set() for _ in self._acknowledged]
