"""Every blocking method has an asyncio version, which has the same parameters and does not block the loop."""

import asyncio
import inspect
import threading
from typing import Any

import pytest

from raftcluster import Node
from raftcluster.config.api import Config
from raftcluster.config.machine import ConfigMachine
from raftcluster.errors import Rejected
from raftcluster.internal.waiting.aio import to_async
from raftcluster.leases.api import Leases
from raftcluster.leases.holder import Lease
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.lists.api import GreylistLists
from raftcluster.mail.greylist.records.api import Records
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.membership.api import Members, Tokens
from raftcluster.membership.certs import Certs
from raftcluster.notifications.api import Notifications
from tests.support.builders import make_config
from tests.support.local_host import LocalHost, MemoryRows

ITERATED = "gives what waits when it is iterated over; see its own twin, or asyncio.to_thread"
SIGNALS = "does not wait"
INNER = "is for other parts of the library"
KEYWORDS = {"wait": "await_"}
"""The async versions whose regular name would be a Python keyword."""
SYNC_ONLY: dict[type, dict[str, str]] = {
    Node: {
        "submit": SIGNALS,
        "on_apply": SIGNALS,
        "on_leader": SIGNALS,
        "open": "begins before there is anything: asyncio.to_thread",
        "logs": ITERATED,
        "submit_many": SIGNALS,
        "schemas": "never waits",
    },
    Config: {"apply": SIGNALS},
    Greylist: {"preload": "imports modules, once at the start", "submit": SIGNALS, "submit_many": SIGNALS},
    Records: {"forgetting": ITERATED, "export": ITERATED},
    GreylistLists: {"revision": INNER},
    Quarantine: {"attach": SIGNALS},
    Notifications: {},
    Leases: {},
    Lease: {
        "check": SIGNALS,
        "wait_lost": "`on_lost` tells the loop",
    },
    Members: {},
    Tokens: {},
    Certs: {},
}


def methods(api: type) -> dict[str, Any]:
    """Return the public methods, by name."""
    found = inspect.getmembers(api, inspect.isroutine)
    return {name: call for name, call in found if not name.startswith("_")}


@pytest.mark.parametrize("api", SYNC_ONLY, ids=lambda api: api.__name__)
def test_every_blocking_method_has_an_async_version_with_the_same_signature(api: type) -> None:
    found = methods(api)
    async_names = {name: KEYWORDS.get(name, f"a{name}") for name in found}
    missing = {name for name, other in async_names.items() if other not in found} - set(async_names.values())
    assert missing == set(SYNC_ONLY[api]), "of the others it is known why"
    for name, other in async_names.items():
        if other in found:
            assert inspect.iscoroutinefunction(found[other]) or other in ("awatch", "asubscribe"), other
            one, two = inspect.signature(found[name]).parameters, inspect.signature(found[other]).parameters
            assert list(map(str, one.values())) == list(map(str, two.values())), other  # Each has its own `T`.


class BlockingHost(LocalHost):
    """A host whose proposals block until `unblocked` is set."""

    def __init__(self) -> None:
        super().__init__([ConfigMachine()])
        self.unblocked = threading.Event()

    def propose(self, *arguments: Any, **named: Any) -> Any:
        assert self.unblocked.wait(60)
        return super().propose(*arguments, **named)


def test_async_call_does_not_block_the_event_loop() -> None:
    host = BlockingHost()
    config = make_config(host, MemoryRows())

    async def both() -> tuple[int, Any]:
        setting = asyncio.create_task(config.aset("a/b", 5, reason="so"))
        await asyncio.sleep(0)
        host.unblocked.set()  # This is reached only if the loop is not blocked.
        return await asyncio.wait_for(setting, 60), await config.aget("a/b")

    assert asyncio.run(both()) == (1, 5)
    with pytest.raises(Rejected):
        asyncio.run(config.adelete("nothing"))


def test_async_wrapper_gets_its_own_name_and_docstring() -> None:
    class Api:
        def act(self, number: int) -> int:
            """Do it."""
            return number + 1

        aact = to_async(act)

    assert asyncio.run(Api().aact(1)) == 2
    assert (Api.aact.__name__, Api.aact.__doc__) == ("aact", "The asyncio version of `act`.")
