"""A number that remembers its cluster. `cluster_numbers` says what for. This module is pure."""


class ClusterNumber(int):
    """An `int` that remembers who has issued it, also in a copy or a pickle. Arithmetic gives a plain `int`."""

    cluster_id: str
    source: str
    """The name of the queue. To anything else, the number is ordinary data."""
