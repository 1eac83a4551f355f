"""Schema pinning: stops a command from running under a schema of its state machine that it was not built for.

A migration may take effect while a command is on its way to the log. An operation with `PinnedCommand`s therefore
starts with an extra command, the *pin*, which specifies what runs in their place under any other schema:

    [".pin", [[position in the operation, schema, substitute], ...]]

Only replicated objects receive pins, and they reject the pin itself as malformed. A node may therefore
send pins at any time. The substitutes are used once the feature
`raftcluster.pinned-commands` is enabled.

This module is pure: it uses no clock and does no I/O.
"""

from collections.abc import Sequence
from hashlib import blake2b
from typing import Final

from raftcluster.codec import Value
from raftcluster.consensus.operations import ID_BYTES, Operation
from raftcluster.internal.host import PinnedCommand

_PIN: Final = ".pin"


def split_pin(commands: Sequence[Value]) -> tuple[Value, list[Value]]:
    """Return the pin for the `PinnedCommand`s among `commands`, and all commands as plain values."""
    substitutions = []
    plain = []
    for position, command in enumerate(commands, start=1):
        if type(command) is PinnedCommand:
            substitutions.append([position, command.schema, command.substitute])
            plain.append(command.command)
        else:
            plain.append(command)
    return [_PIN, substitutions], plain


def use_substitutes(operation: Operation, running_schema: int) -> None:
    """Replace each command that is pinned to a schema other than `running_schema` with its substitute.

    `operation` is modified in place. A malformed pin has no effect.
    """
    match operation.commands:
        case list([[verb, list(substitutions)], *_]) as commands if verb == _PIN:
            for substitution in substitutions:
                match substitution:
                    case [int(position), schema, substitute] if 0 < position < len(commands):
                        if schema != running_schema:
                            commands[position] = substitute


def switch_id(machine: str, schema: int) -> bytes:
    """Return the id of the result that marks the migration of `machine` away from `schema`.

    The result ring stores it with the last entry that was applied under that schema.
    """
    return blake2b(f"{machine}.{schema}".encode(), digest_size=ID_BYTES, person=b"switch").digest()
