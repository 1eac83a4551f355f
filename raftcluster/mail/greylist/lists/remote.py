"""Access to the greylist's lists from another process."""

__lazy_modules__ = ["raftcluster.calls.preparation", "raftcluster.calls.remote_stream"]

from operator import attrgetter
from typing import TYPE_CHECKING, Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.calls.preparation import Preparation
from raftcluster.calls.remote_stream import StreamClient
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.greylist.lists.api import GreylistLists, ListsBackend

CALLS: Final = CallTable()


@CALLS.proxy("greylist.lists", part=attrgetter("backend.lists"))
class RemoteFileStore(ApiPart, ListsBackend):
    """The steps of an import that runs in another process."""

    def version_of(self, name: str) -> str:
        files = RemoteLists(self._client).files(consistency="linearizable")
        return next((each["version"] for each in files if each["name"] == name), "")

    def is_repetition(self) -> bool:
        return Preparation(self._client, None).is_repetition()


@CALLS.proxy("greylist.lists")
class RemoteLists(ApiPart, GreylistLists):
    """Proxy for `Greylist.lists` in another process."""

    def __init__(self, client: StreamClient) -> None:
        super().__init__(client)
        self._backend = RemoteFileStore(client)

    if TYPE_CHECKING:  # Only the proxy has this asyncio version.
        arevision = to_async(GreylistLists.revision)
