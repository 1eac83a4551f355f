"""The `cluster` state machine: members, invitations and certificate generations.

A generation passes through phases. All of its state is in the tables, so any leader can continue it.

    begin --> collect --csr...--> minted --> trust --trusted...--> switch --switched...--> retire --> active
                 |--overdue, abort--> aborted

1. Only one generation is pending at a time. Its number and its manifest's number are greater than all earlier ones,
   even after an abort. Hosts that join while requests are being collected are admitted by the same generation.
2. `begin` consumes a token and binds it to the hash of one certificate request: the same request gets the same answer
   again, and any other is a replay. An aborted generation releases its tokens.
3. `minted` is accepted only once, for exactly the nodes and requests that were collected, and with the one manifest
   that follows from the tables.
4. Joiners and readmitted members count as trusting and presenting the generation that admits them, since they have no
   other. If they die, the generation does not wait for them.
5. Reports are idempotent, and one that is out of order is rejected.
6. Starting with the log entry that removes a member, none of its keys is accepted.
7. A generation waits for members that are down until a deadline in cluster time. A `patient` one is aborted if a
   request is missing then. Proceeding without a member needs a majority of the voters, and a majority of endorsements.
   That member's certificate is then *outdated*. It loses its vote until it is readmitted and has a current one.
8. A generation never waits for observers. They get their certificates through standing requests (see `changes.roles`).
"""

from collections.abc import Callable
from typing import Final

from raftcluster.codec import Value, unpack
from raftcluster.internal.machines.feature_gate import CORE_FEATURES, DISMANTLED, GatedMachine
from raftcluster.machine import Tables
from raftcluster.membership.changes import promotion, removal, roles
from raftcluster.membership.state import audit_trail, member_commands, preference, product
from raftcluster.membership.state.audit_trail import AUDIT, COUNT, MembershipChange
from raftcluster.membership.state.features import checked
from raftcluster.membership.state.records import (
    SCHEMA,
    Amendment,
    ClusterFacts,
    Destruction,
    Generation,
    Invitation,
    Member,
    rejected,
)
from raftcluster.membership.state.tables import (
    CHAIN,
    DEMOTING,
    FACTS,
    FORMER_PRODUCT,
    GENERATION,
    MEMBERS,
    OBSERVER_TOKENS,
    QUEUE_KEEPER,
    STANDING,
    TOKENS,
    Commands,
    WritableClusterTables,
    of_kind,
)
from raftcluster.membership.teardown import destruction
from raftcluster.membership.trust import generations
from raftcluster.membership.trust.manifests import ManifestLink

COMMANDS: Final[Commands] = {
    **generations.COMMANDS,
    **member_commands.COMMANDS,
    **preference.COMMANDS,
    **product.COMMANDS,
    **promotion.COMMANDS,
    **removal.COMMANDS,
    **roles.COMMANDS,
    **destruction.COMMANDS,
}


class ClusterMachine(GatedMachine):
    """The state machine for cluster membership (see `raftcluster.machine.StateMachine`).

    A command is a list that starts with its verb. It may be wrapped by `audit_trail.attributed`.
    """

    name = "cluster"
    schema = SCHEMA
    features = CORE_FEATURES
    tables = (MEMBERS, TOKENS, GENERATION, FACTS, CHAIN, AUDIT)

    def apply(self, command: Value, tables: Tables, time: int) -> Value:
        """Apply one command. Raises `Rejected`."""
        note, command = audit_trail.opened(command)
        # A command whose feature is not enabled must be rejected as unknown, just as an older version rejects it.
        command = self.gate.command(self.name, command)
        if (
            not isinstance(command, list)
            or not command
            or not isinstance(command[0], str)
            or command[0] not in COMMANDS
        ):
            raise rejected("malformed", "unknown cluster command")
        verb, *arguments = command
        cluster = WritableClusterTables(tables)
        handler, types = COMMANDS[verb]
        if len(arguments) != len(types) or not all(map(of_kind, arguments, types, strict=True)):
            raise rejected("malformed", f"malformed arguments of {verb}", subject=verb)
        if verb != "genesis":
            if cluster.info() is None:
                raise rejected("no-cluster", "the cluster has no genesis yet")
            if (
                verb not in (*destruction.ALLOWED_VERBS, "dismantle", "keep-queues")
                and tables.get(FACTS, b"destroyed") is not None
            ):
                raise rejected("destroyed", "the cluster is being destroyed: nothing changes any more")
        # Check this before applying the command, because afterward every command would look like a duplicate.
        is_repeated = note is not None and audit_trail.is_repeated(cluster, verb, arguments)
        result = handler(cluster, time, *arguments)
        if note is not None and not is_repeated:
            audit_trail.keep(cluster, time, verb, arguments, result, note)
        # The revision lets a node detect that its tables are older than ones it has already acted on.
        cluster.put_number("revision", cluster.read_number("revision") + 1)
        return result

    def tick(self, tables: Tables, time: int) -> None:
        """Do nothing: expired invitations are deleted by the next `invite`."""

    def inspect(self, table: str, key: bytes, value: bytes) -> None:
        """Check a stored row for `verify`. Raises `ValueError`, a decoding error, or `KeyError` for an unknown key."""
        if table == FACTS:
            if not _FACTS[key](value):
                raise ValueError("the value has the wrong type")
        elif _KEYS[table](value) != key:
            raise ValueError("the row does not match its key")


def _is_features(value: object) -> bool:
    """Return True for a sorted list of distinct feature names."""
    if not isinstance(value, list):
        return False
    # Check the names one by one, because past migrations can push their count over the limit for one application.
    return all(checked([name]) for name in value) and sorted(set(value)) == value


def _is_number(value: bytes) -> bool:
    return type(unpack(value)) is int


_KEYS: Final[dict[str, Callable[[bytes], bytes]]] = {
    MEMBERS: lambda row: Member.unpack(row).node_id.encode(),
    TOKENS: lambda row: Invitation.unpack(row).token_id.encode(),
    GENERATION: lambda row: Generation.unpack(row).number.to_bytes(4),
    CHAIN: lambda row: ManifestLink.read(row).content().sequence.to_bytes(8),
    AUDIT: lambda row: MembershipChange.unpack(row).number.to_bytes(8),
}
"""For each table, a function that computes the key under which a row should be stored."""
_FACTS: Final[dict[bytes, Callable[[bytes], object]]] = {
    b"cluster": ClusterFacts.unpack,
    b"destroyed": Destruction.unpack,
    DISMANTLED: lambda value: unpack(value) is True,
    b"active": _is_number,
    b"last": _is_number,
    b"pending": _is_number,
    b"revision": _is_number,
    b"sequence": _is_number,
    b"head": _is_number,
    b"aborted": _is_number,
    COUNT: _is_number,
    b"amendment": Amendment.unpack,
    b"enabled": lambda value: _is_features(unpack(value)),
    b"features": lambda value: all(map(_is_features, dict(unpack(value)).values())),
    b"leaving": lambda value: type(unpack(value)) is str,
    QUEUE_KEEPER: lambda value: type(unpack(value)) is str,
    DEMOTING: lambda value: type(unpack(value)) is str,
    OBSERVER_TOKENS: lambda value: all(type(token_id) is str for token_id in unpack(value)),
    STANDING: lambda value: all(type(request) is bytes for request in dict(unpack(value)).values()),
    preference.PREFERRED: preference.is_preference,
    FORMER_PRODUCT: lambda value: type(unpack(value)) is str,
}
"""For each key in the `facts` table, a validator that returns a false value or raises if the value is bad."""
