"""The quarantine in another process: its calls for workers and administrators."""

from __future__ import annotations

from typing import Any, Final

from raftcluster.calls.call_table import ApiPart, CallTable
from raftcluster.codec import Value
from raftcluster.mail.quarantine.api import Quarantine
from raftcluster.mail.quarantine.envelope import Envelope
from raftcluster.mail.quarantine.machine import KINDS

CALLS: Final = CallTable(KINDS)


def _captured(extension: Any, *, envelope: Value, **about: Any) -> Value:
    return extension.quarantine.capture(Envelope.of(envelope), **about)


def _to_capture(quarantine: Any, arguments: dict[str, Any]) -> dict[str, Value]:
    """The id is chosen here, so that a repeated call stores the envelope once."""
    chosen = {"id": arguments.get("id") or quarantine.new_id()}
    return {**arguments, "envelope": arguments["envelope"].values(), **chosen}


class RemoteQuarantine(ApiPart):
    """`Node.quarantine` in another process. The node encrypts, and keeps the key."""

    list, alist = CALLS.call("quarantine.list", Quarantine.list, right="change")
    search, asearch = CALLS.call("quarantine.search", Quarantine.search, right="change")
    is_malware, ais_malware = CALLS.call("quarantine.is_malware", Quarantine.is_malware, right="change")
    show, ashow = CALLS.call("quarantine.show", Quarantine.show, right="change")
    headers, aheaders = CALLS.call("quarantine.headers", Quarantine.headers, right="change")
    release, arelease = CALLS.call("quarantine.release", Quarantine.release, repeatable=False, right="change")
    discard, adiscard = CALLS.call("quarantine.discard", Quarantine.discard, right="change")
    usage, ausage = CALLS.call("quarantine.usage", Quarantine.usage, right="read")
    new_id, anew_id = CALLS.call("quarantine.new_id", Quarantine.new_id)
    capture, acapture = CALLS.call("quarantine.capture", Quarantine.capture, _captured, prepare=_to_capture)
