"""The ready-made objects that the nodes of the benchmark run."""

from typing import Final

from raftcluster.objects import Counter, Dict, Queue, RateLimit, Replicated, Set


class Visits(Counter, name="visits"): ...


class Notes(Dict[str, str], name="notes"): ...


class Tags(Set[str], name="tags"): ...


class Jobs(Queue[str], name="jobs"): ...


class Quota(RateLimit, name="quota"): ...


OBJECTS: Final[dict[str, type[Replicated]]] = {
    "Counter": Visits,
    "Dict": Notes,
    "Set": Tags,
    "Queue": Jobs,
    "RateLimit": Quota,
}
MACHINES: Final = [kind() for kind in OBJECTS.values()]
APP: Final = f"{__name__}:MACHINES"
