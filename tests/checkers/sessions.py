"""Session guarantees: a client's view of one node never goes back, and includes the client's own changes."""

from collections.abc import Iterable
from typing import Literal, NamedTuple


class SeenRevision(NamedTuple):
    """A revision that a session was shown, or was given for its own change. In the order of the session."""

    session: str
    subject: str
    """What has the revision: a key, an index, a clock."""
    revision: int
    kind: Literal["read", "write"] = "read"
    at: float = 0.0


def violations(revisions: Iterable[SeenRevision]) -> list[str]:
    found: list[str] = []
    latest: dict[tuple[str, str], SeenRevision] = {}
    for seen in revisions:
        place = (seen.session, seen.subject)
        before = latest.get(place)
        if before is not None and seen.revision < before.revision:
            found.append(
                f"{seen.session} saw {seen.subject} at {seen.revision} ({seen.at:.3f}) after its own "
                f"{before.kind} of {before.revision} ({before.at:.3f})"
            )
        else:
            latest[place] = seen
    return found
