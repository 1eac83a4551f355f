"""The greylist in another process: its calls for workers and administrators. A worker's checks are in `worker`."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from io import BufferedIOBase
from itertools import product
from operator import attrgetter
from types import NoneType
from typing import Any, Final

from raftcluster.calls.call import Call, OnResult, Shortcut
from raftcluster.calls.call_table import ApiPart, CallTable, Returns
from raftcluster.calls.node_client import NODE_SHARE
from raftcluster.codec import Value
from raftcluster.internal.arguments import invalid
from raftcluster.internal.request_ids import draws_one_id
from raftcluster.internal.waiting.aio import twin
from raftcluster.mail.greylist.api import Greylist
from raftcluster.mail.greylist.correspondents import Correspondents
from raftcluster.mail.greylist.dns.blocklists import without_keys
from raftcluster.mail.greylist.lists import file_import
from raftcluster.mail.greylist.lists.api import GreylistLists
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.postfix_log import read_outgoing
from raftcluster.mail.greylist.record_file import Format, exported, loaded
from raftcluster.mail.greylist.records_api import Records
from raftcluster.mail.greylist.verdict import Verdict
from raftcluster.mail.results import (
    ExplanationDict,
    ForgottenDict,
    GreylistSettingsDict,
    GreylistStatsDict,
    ListChangeDict,
    ListFileDict,
    ListPageDict,
    ListTestDict,
    RecordPageDict,
    RecordsActDict,
    RenewedRangesDict,
    SettingsChangeDict,
)

WORKER_CHECK_SECONDS: Final = 60.0
"""This is the longest deadline that a worker may give a check."""


CALLS: Final = CallTable()

_TEXT: Final = (str,)
_ADDRESS: Final = (str, bytes)
_OPTIONAL_TEXT: Final = (str, NoneType)
_FLAG: Final = (bool,)
_CHECK_TYPES: Final = frozenset(
    product(_TEXT, _ADDRESS, _ADDRESS, _OPTIONAL_TEXT, _OPTIONAL_TEXT, _FLAG, _FLAG, _TEXT, (float,))
)
_VERDICT_FIELDS: Final = attrgetter(*Verdict.__slots__)


def is_check(fields: Value) -> bool:
    """Return True for the arguments of a check, in the order in which `_submit_check` unpacks them."""
    return type(fields) is list and tuple(map(type, fields)) in _CHECK_TYPES and fields[-1] > 0


def _submit_check(extension: Any, fields: Value, on_verdict: OnResult) -> None:
    client, sender, recipient, client_name, instance, authenticated, spf_pass, helo, deadline = fields
    extension.greylist.submit(
        on_verdict,
        client=client,
        sender=sender,
        recipient=recipient,
        client_name=client_name,
        instance=instance,
        authenticated=authenticated,
        spf_pass=spf_pass,
        helo=helo,
        source="worker",
        deadline=min(deadline, WORKER_CHECK_SECONDS) * NODE_SHARE,
    )


def _verdict_fields(verdict: Verdict) -> Value:
    return list(_VERDICT_FIELDS(verdict))


CHECK: Final = CALLS.add(Call("check", shortcut=Shortcut(is_check, _submit_check, _verdict_fields, "checks")))


def _without_secrets(result: Any) -> Any:
    """Return the settings, or their history, without the access keys that the setting `dnsbl` may contain."""
    match result:
        case Settings():
            return _without_secrets(result.values())
        case list():
            return [_without_secrets(each) for each in result]
        case {"changes": changes}:
            return {**result, "changes": _without_secrets(changes)}
        case {"dnsbl": str(zones)}:
            return {**result, "dnsbl": without_keys(zones)}
    return result


class RemoteLists(ApiPart):
    """`Greylist.lists` in another process."""

    add, aadd = CALLS.call("greylist.lists.add", GreylistLists.add, right="change")
    add_all, aadd_all = CALLS.call("greylist.lists.add_all", GreylistLists.add_all, right="change")
    remove, aremove = CALLS.call("greylist.lists.remove", GreylistLists.remove, right="change")
    show, ashow = CALLS.call("greylist.lists.show", GreylistLists.show, returns=Returns[ListPageDict], right="change")
    test, atest = CALLS.call("greylist.lists.test", GreylistLists.test, returns=Returns[ListTestDict], right="change")
    changes, achanges = CALLS.call(
        "greylist.lists.changes", GreylistLists.changes, returns=Returns[list[ListChangeDict]], right="change"
    )
    revision, arevision = CALLS.call("greylist.lists.revision", GreylistLists.revision, right="change")
    files, afiles = CALLS.call(
        "greylist.lists.files", GreylistLists.files, returns=Returns[list[ListFileDict]], right="change"
    )
    part, apart = CALLS.call("greylist.lists.part", GreylistLists.part, right="change")
    put_part, aput_part = CALLS.call("greylist.lists.put_part", GreylistLists.put_part, right="change")
    put_file, aput_file = CALLS.call("greylist.lists.put_file", GreylistLists.put_file, right="change")
    load = file_import.load
    aload = twin(file_import.load)
    drop = file_import.drop
    adrop = twin(file_import.drop)


def _with_real_author(arguments: dict[str, Value], recorded: Callable[[Value], Value]) -> dict[str, Value]:
    """Return the arguments of `Records.put`, whose author is the second item of `why`."""
    if (why := arguments.get("why")) is None:
        return arguments
    match why:
        case [detail, author, reason]:
            return {**arguments, "why": [detail, recorded(author), reason]}
    raise invalid("why", why, "give [detail, author, reason]")


class RemoteRecords(ApiPart):
    """`Greylist.records` in another process, which reads and writes the files."""

    show, ashow = CALLS.call("greylist.records.show", Records.show, returns=Returns[RecordPageDict], right="change")
    forget, aforget = CALLS.call(
        "greylist.records.forget", Records.forget, returns=Returns[ForgottenDict], right="change"
    )
    forgetting, aforgetting = CALLS.stream(
        "greylist.records.forgetting",
        Records.forgetting,
        yields=Returns[dict[str, Value]],
        workers=False,
        right="change",
    )
    acts, aacts = CALLS.call(
        "greylist.records.acts", Records.acts, returns=Returns[list[RecordsActDict]], right="change"
    )
    page, apage = CALLS.call("greylist.records.page", Records.page, right="change")
    header, aheader = CALLS.call("greylist.records.header", Records.header, right="change")
    put, aput = CALLS.call("greylist.records.put", Records.put, restrict=_with_real_author, right="change")
    put_clients, aput_clients = CALLS.call("greylist.records.put_clients", Records.put_clients, right="change")

    def export(self, form: Format = "jsonl") -> Iterator[str]:
        """Return the lines of a file with all records that have not expired, as `Records.export` does."""
        return exported(self.header(), self.page, form)

    @draws_one_id
    def load(
        self, path: str | os.PathLike[str], *, author: str = "", reason: str = "", strict: bool = False
    ) -> dict[str, Value]:
        """Read a file of `export` in this process, and import its records, as `Records.load` does."""
        return loaded(path, self.header(), self.put, author, reason, strict)

    aload = twin(load)


class RemoteCorrespondents(ApiPart):
    """`Greylist.correspondents` in another process, which reads the log."""

    add, aadd = CALLS.call("greylist.correspondents.add", Correspondents.add, right="change")

    @draws_one_id
    def load(self, postfix_log: BufferedIOBase) -> int:
        """Read a log of Postfix in this process, and `add` its outgoing mail, as `Correspondents.load` does."""
        return sum(map(self.add, read_outgoing(postfix_log)))


class RemoteGreylist(ApiPart):
    """`Node.greylist` in another process, except checks, which only workers make."""

    explain, aexplain = CALLS.call(
        "greylist.explain", Greylist.explain, returns=Returns[ExplanationDict], right="change"
    )
    stats, astats = CALLS.call("greylist.stats", Greylist.stats, returns=Returns[GreylistStatsDict], right="read")
    settings, asettings = CALLS.call(
        "greylist.settings",
        Greylist.settings,
        returns=Returns[GreylistSettingsDict],
        right="read",
        redact=_without_secrets,
    )
    settings_revision, asettings_revision = CALLS.call(
        "greylist.settings_revision", Greylist.settings_revision, right="read"
    )
    settings_history, asettings_history = CALLS.call(
        "greylist.settings_history",
        Greylist.settings_history,
        returns=Returns[list[SettingsChangeDict]],
        right="read",
        redact=_without_secrets,
    )
    configure, aconfigure = CALLS.call("greylist.configure", Greylist.configure, right="change")
    exemptions, aexemptions = CALLS.call("greylist.exemptions", Greylist.exemptions, right="read")
    renew_exemptions, arenew_exemptions = CALLS.call(
        "greylist.renew_exemptions",
        Greylist.renew_exemptions,
        returns=Returns[RenewedRangesDict],
        repeatable=False,
        right="change",
    )

    @property
    def lists(self) -> RemoteLists:
        """The lists, which name the mail that is never or always greylisted. See `GreylistLists`."""
        return RemoteLists(self._client)

    @property
    def records(self) -> RemoteRecords:
        """The stored triplets, which can be listed, forgotten, exported and imported. See `Records`."""
        return RemoteRecords(self._client)

    @property
    def correspondents(self) -> RemoteCorrespondents:
        """The addresses that local users write to, whose answers need not wait. See `Correspondents`."""
        return RemoteCorrespondents(self._client)
