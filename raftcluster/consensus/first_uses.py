"""Detection of reused request ids: a chosen id is valid only for the call that first used it.

The result under such an id records that call's state machine, method and fingerprint (see `chosen_results`). Other ids
are random, and only the library's own retries repeat them.
"""

from typing import Final

from raftcluster.codec import Value
from raftcluster.consensus.chosen_results import ChosenResult
from raftcluster.errors import Rejected
from raftcluster.internal.error_classes import ID_REUSED
from raftcluster.internal.host import fingerprint_of
from raftcluster.internal.machines.machine_parts import rejected
from raftcluster.internal.retries.fingerprints import are_different

NAME_CHARACTERS: Final = 80
"""Length to which names are truncated, because a malformed command may contain a name of any size."""


def refuse_reuse(first: ChosenResult, request_id: bytes, machine: str, method: str) -> Rejected | None:
    """Return the error for a call under `request_id` that is not the one whose result is `first`, or else None.

    `method` is empty if the machine has no methods. Its commands may then start with an argument.
    """
    if not first.machine:
        return None
    machine = machine[:NAME_CHARACTERS]
    if machine != first.machine or (method and first.method and method != first.method):
        other = _name(first.machine, first.method if method else "")
    elif are_different(first.fingerprint, fingerprint_of(request_id)):
        other = "a call with other arguments"
    else:
        return None
    return rejected(
        ID_REUSED,
        f"the request id of {_name(machine, method)} was already used for {other}",
        subject="request id",
        remedy="make the same calls in the same order in each attempt, and use a different id for other work",
    )


def method_of(command: Value) -> str:
    """Return the method name at the start of a command, or an empty string if the command is malformed."""
    return command[0][:NAME_CHARACTERS] if type(command) is list and command and type(command[0]) is str else ""


def _name(machine: str, method: str) -> str:
    return ascii(f"{machine}.{method}" if method else machine)
