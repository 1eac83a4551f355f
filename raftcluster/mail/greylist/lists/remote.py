"""Access to the greylist's lists from another process."""

from __future__ import annotations

from typing import Any, Final, cast

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.calls.preparation import Preparation
from raftcluster.internal.private import internals
from raftcluster.internal.waiting.aio import twin
from raftcluster.mail.greylist.lists import file_import
from raftcluster.mail.greylist.lists.api import GreylistLists, ListUploads

CALLS: Final = CallTable()


def _uploads(extension: Any) -> ListUploads:
    return internals(cast(GreylistLists, extension.greylist.lists))


class RemoteListUploads(ApiPart):
    """`ListUploads` in another process."""

    part = CALLS.call("greylist.lists.part", ListUploads.part, is_brief=True, part=_uploads, right="change")[0]
    put_part = CALLS.call("greylist.lists.put_part", ListUploads.put_part, part=_uploads, right="change")[0]
    put_file = CALLS.call("greylist.lists.put_file", ListUploads.put_file, part=_uploads, right="change")[0]


class RemoteLists(ApiPart):
    """Proxy for `Greylist.lists` in another process."""

    add, aadd = CALLS.call("greylist.lists.add", GreylistLists.add, right="change")
    add_all, aadd_all = CALLS.call("greylist.lists.add_all", GreylistLists.add_all, right="change")
    remove, aremove = CALLS.call("greylist.lists.remove", GreylistLists.remove, right="change")
    show, ashow = CALLS.call("greylist.lists.show", GreylistLists.show, right="change")
    test, atest = CALLS.call("greylist.lists.test", GreylistLists.test, right="change")
    changes, achanges = CALLS.call(
        "greylist.lists.changes",
        GreylistLists.changes,
        is_brief=True,
        right="change",
    )
    revision, arevision = CALLS.call("greylist.lists.revision", GreylistLists.revision, right="change")
    files, afiles = CALLS.call("greylist.lists.files", GreylistLists.files, right="change")
    load = file_import.load
    aload = twin(file_import.load)
    drop = file_import.drop
    adrop = twin(file_import.drop)

    def _is_repetition(self) -> bool:
        return Preparation(self._client, None).is_repetition()

    @property
    def _internals(self) -> RemoteListUploads:
        return RemoteListUploads(self._client)
