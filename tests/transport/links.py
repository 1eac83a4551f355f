"""Both implementations of `Links`, two or more nodes each, under one interface."""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from raftcluster.transport.ports import Address, Event, Identity, Links, Message, Peer
from tests.support.helpers import eventually
from tests.support.hierarchy import Hierarchy
from tests.support.memory_links import MemoryMesh, Network, pin_of, root
from tests.support.meshes import make_mesh

HELLO = {"product": "test/1", "schema": {"counter": 1}}
ANY = ("127.0.0.1", 0)


class LinksBackend(Protocol):
    """The operations in which the implementations differ: creating a node, its credentials, and advancing time."""

    def make(self, node: str, generation: int, hello: dict[str, Any], listen: Address = ANY) -> Links: ...

    def identity(self, node: str, generation: int) -> Identity: ...

    def roots(self, generations: Sequence[int]) -> list[bytes]: ...

    def pin(self, node: str, generation: int) -> bytes: ...

    def step(self) -> None: ...


class MeshBackend:
    """Meshes on loopback."""

    def __init__(self) -> None:
        self._generations = {number: Hierarchy(["a", "b", "c"], generation=number) for number in (1, 2)}

    def make(self, node: str, generation: int, hello: dict[str, Any], listen: Address = ANY) -> Links:
        return make_mesh(self.identity(node, generation), self.roots([generation]), listen, hello, seed=1)

    def identity(self, node: str, generation: int) -> Identity:
        return self._generations[generation].identity(node)

    def roots(self, generations: Sequence[int]) -> list[bytes]:
        return [self._generations[number].root for number in generations]

    def pin(self, node: str, generation: int) -> bytes:
        return self._generations[generation].pin(node)

    def step(self) -> None:
        """Time passes while the nodes poll."""


class MemoryBackend:
    """In-memory meshes on their own simulated network."""

    def __init__(self) -> None:
        self.network = Network()

    def make(self, node: str, generation: int, hello: dict[str, Any], listen: Address = ANY) -> Links:
        return MemoryMesh(self.identity(node, generation), self.roots([generation]), listen, hello, self.network)

    def identity(self, node: str, generation: int) -> Identity:
        return Identity("mail", node, generation, f"{node} {generation}".encode(), b"key")

    def roots(self, generations: Sequence[int]) -> list[bytes]:
        return [root("mail", number) for number in generations]

    def pin(self, node: str, generation: int) -> bytes:
        return pin_of(self.identity(node, generation))

    def step(self) -> None:
        self.network.step()


class LinksCluster:
    """Started nodes, and the events that each has received."""

    def __init__(self, backend: LinksBackend) -> None:
        self.backend = backend
        self.nodes: dict[str, Links] = {}
        self.seen: dict[str, list[Event]] = {}

    def start(self, node: str, generation: int = 1, hello: dict[str, Any] = HELLO) -> Links:
        """Start a node, or start it again after `close`."""
        self.nodes[node] = links = self.backend.make(node, generation, hello)
        self.seen[node] = []
        links.start()
        return links

    def members(self, nodes: str, generations: Sequence[int] = (1,)) -> dict[str, Peer]:
        """Return the table of peers for `nodes`, which has one letter per node."""
        return {
            node: Peer(
                node, self.nodes[node].address, frozenset(self.backend.pin(node, number) for number in generations)
            )
            for node in nodes
        }

    def link(self, nodes: str) -> None:
        """Start these nodes, and wait until they are fully linked."""
        for node in nodes:
            self.start(node)
        for node in nodes:
            self.nodes[node].configure(self.members(nodes))
        self.run_until(lambda: all(len(self.nodes[node].links()) == len(nodes) - 1 for node in nodes), "all linked")
        self.clear_events()

    def run_until(self, condition: Callable[[], object], what: str) -> None:
        """Poll all nodes until `condition` is true."""

        def attempt() -> bool:
            self.step()
            return bool(condition())

        eventually(attempt, what=what)

    def step(self) -> None:
        """Poll every node once."""
        self.backend.step()
        for node, links in self.nodes.items():
            self.seen[node] += links.poll(0.002)

    def clear_events(self) -> None:
        """Discard the events received so far."""
        for events in self.seen.values():
            events.clear()

    def messages(self, node: str) -> list[Any]:
        """Return the messages that `node` has received."""
        return [event.value for event in self.seen[node] if isinstance(event, Message)]

    def close(self) -> None:
        for links in self.nodes.values():
            links.close()


BACKENDS: dict[str, Callable[[], LinksBackend]] = {"mesh": MeshBackend, "memory": MemoryBackend}
