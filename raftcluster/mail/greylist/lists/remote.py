"""Access to the greylist's lists from another process."""

from __future__ import annotations

__lazy_modules__ = ["raftcluster.calls.preparation"]

from operator import attrgetter
from typing import Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.calls.preparation import Preparation
from raftcluster.internal.waiting.aio import to_async
from raftcluster.mail.greylist.lists import file_import
from raftcluster.mail.greylist.lists.interface import FileStoreInterface, GreylistListsInterface

CALLS: Final = CallTable()
_BACKEND: Final = attrgetter("backend.lists")


class RemoteFileStore(ApiPart):
    """The `FileStore` of an import that runs in another process."""

    part = CALLS.call("greylist.lists.part", FileStoreInterface.part, is_brief=True, part=_BACKEND, right="change")[0]
    put_part = CALLS.call("greylist.lists.put_part", FileStoreInterface.put_part, part=_BACKEND, right="change")[0]
    put_file = CALLS.call("greylist.lists.put_file", FileStoreInterface.put_file, part=_BACKEND, right="change")[0]

    def version_of(self, name: str) -> str:
        files = RemoteLists(self._client).files(consistency="linearizable")
        return next((each["version"] for each in files if each["name"] == name), "")

    def is_repetition(self) -> bool:
        return Preparation(self._client, None).is_repetition()


class RemoteLists(ApiPart):
    """Proxy for `Greylist.lists` in another process."""

    add, aadd = CALLS.call("greylist.lists.add", GreylistListsInterface.add, right="change")
    add_all, aadd_all = CALLS.call("greylist.lists.add_all", GreylistListsInterface.add_all, right="change")
    remove, aremove = CALLS.call("greylist.lists.remove", GreylistListsInterface.remove, right="change")
    show, ashow = CALLS.call("greylist.lists.show", GreylistListsInterface.show, right="change")
    test, atest = CALLS.call("greylist.lists.test", GreylistListsInterface.test, right="change")
    changes, achanges = CALLS.call(
        "greylist.lists.changes",
        GreylistListsInterface.changes,
        is_brief=True,
        right="change",
    )
    revision, arevision = CALLS.call("greylist.lists.revision", GreylistListsInterface.revision, right="change")
    files, afiles = CALLS.call("greylist.lists.files", GreylistListsInterface.files, right="change")
    load = file_import.load
    aload = to_async(file_import.load)
    drop = file_import.drop
    adrop = to_async(file_import.drop)

    @property
    def _backend(self) -> RemoteFileStore:
        return RemoteFileStore(self._client)
