"""Every error class and every code of the product has a decision here, and reaches its caller with that class.

The codes are taken from the places that raise them. A new class or code fails until it is listed below. It is a
`Rejected` only if the request was not applied because of what it asks. A passing state is an `Unavailable`.

A product shows an error's message in its own interface, so commands and local paths belong in the remedy.
"""

from __future__ import annotations

import ast
import importlib
import re
from collections.abc import Iterator
from functools import cache
from typing import NamedTuple

from raftcluster.calls import protocol
from raftcluster.cli.command_table import SECTIONS
from raftcluster.consensus import operations
from raftcluster.errors import InProgress, OutcomeUnknown, RaftclusterError, Refusal, Rejected, Unavailable
from raftcluster.internal.error_classes import error_for, rejected_for_now, try_again, with_code
from raftcluster.internal.machines.machine_parts import rejected
from tests.conventions.error_texts import ErrorTexts
from tests.support.checkout import ROOT, files

FOLDERS = ("raftcluster", "cli", "storage", "transport")
BASES = (Rejected, Unavailable, Refusal, OutcomeUnknown, InProgress)
CLASSES: dict[type[RaftclusterError] | None, str] = {
    Rejected: """Rejected AlreadyDelivered BlobMissing ClaimLost CyclicValue Declined FellBehind Forgotten Forked
        InvalidValue LeaseHeld NodeLocal NoSuchKey NoSuchRecipient QueueFull RateExceeded RevisionMismatch
        Tampered UnknownMessage Unsendable ValueTooLarge""",
    Unavailable: "Unavailable Claimed LogUnreadable MessageLost _OnItsWay NotRunning OutdatedNode SshFailed TryAgain",
    Refusal: """Refusal AddressInUse BackupDamaged BackupForeign BadHost ChecksFailed CorruptData DataVersion
        DeliveryDeferred DeliveryFailed Excluded FrameError HungUp LinkRefused MissingPrivilege MixedRealms OtherCluster
        QuarantineFull Refused Removed StorageFailed StorageFull StorageRefusal TooManyContainers _HasSurrogates""",
    OutcomeUnknown: "OutcomeUnknown Disconnected NotRepeatable",
    InProgress: "InProgress",
    None: "RaftclusterError BackupIncomplete Damaged Incomplete LeaseLost PushFailed",  # Findings, and partial work.
}
CODES: dict[type[RaftclusterError], str] = {
    Rejected: """address-taken already-replaced bad-address bad-generation bad-name bad-product bad-role chain-broken
        chain-forked chain-unendorsed chain-unknown clock destroyed endorsed-another entry-exists
        fingerprint full has-genesis has-members id-reused incompatible incomplete itself joiner-bound
        key-known key-lost last-voter lease-lost malformed minted-already name-taken no-address
        no-certificate no-file no-member no-part no-quorum-left no-voter node-known
        not-asleep not-confirmed not-switched not-under-way nothing-to-recover observer other-manifest
        other-request other-secret out-of-order pin quorum-alive quorum-not-lost removed revision-mismatch
        slept-too-long token-exists token-expired token-name token-proof token-replayed token-revoked
        token-unknown token-used tombstone-other tombstone-unsigned too-large value working-member
        wrong-bundle wrong-certificate quarantine-malware quarantine-banned quarantine-attempted""",
    Unavailable: """aborted catching-up chain-behind change-under-way endorsement-needed generation-under-way
        member-down no-cluster no-machine no-quorum not-enabled only-there renaming too-many-tokens""",
    Refusal: "machine-failed without-mail",
    OutcomeUnknown: "unreadable-result",
}
FACTORIES = {each.__name__: each for each in (rejected, rejected_for_now, try_again)}
DECIDED_AT_THE_SITE = {
    "feature-missing": "This version lacks the feature, or another member has not reported it yet.",
    "would-lose-quorum": "The member is the only voter, or other voters are down.",
    "rejected": "The general code, which a transfer to a learner has as well.",
}
SOUNDS_PASSING = re.compile(r"(?i)try again|wait until|at the moment|\bnot \w+ yet|removed within|interrupted")
REVIEWED = {
    "raftcluster.config.blobs": "The table knows its wording, and gives a `TryAgain`.",
    "raftcluster.mail.greylist.lists.file_tables": "A limit and a conflict.",
    "raftcluster.mail.greylist.machine.tombstones": "A limit, like `RateExceeded`.",
}
"""Plain rejections whose text suggests a passing state, by module."""

COMMAND = rf"raftcluster (?:{'|'.join(name for section in SECTIONS.values() for name in section)})\b"
COMMAND_LINE = rf"{COMMAND}|(?<![\w-])--[a-z]|_command\("
LOCAL_PATH = (
    r"(?<![\w}./:])/\w+/|\{(?:[\w.]*[._])?(?:path|root|file|folder|directory|executable|volume)\}|\{Path\([^{}]*\)\}"
)
NOT_LOCAL_PATHS = ("raftcluster.objects.succession", "raftcluster.server.web.routes")
"""Modules whose `path` is that of a field or of a URL."""
READERS = (
    "raftcluster.hosts.discovery.keepalived",
    "raftcluster.mail.greylist.importers.",
    "raftcluster.mail.greylist.lists.file_import",
    "raftcluster.mail.greylist.records.record_file",
)
"""Modules that report a fault in a file as a compiler does, after the name that the caller has given."""
FALLBACK = r"[;.] (?i:if|or|otherwise|to) |, or .*, or "
"""A remedy that goes on with another step, for the case that its first does not apply."""
CLUSTER_PACKAGES = tuple(
    f"raftcluster.{name}." for name in ("calls", "hosts", "lifecycle", "membership", "node", "storage", "transport")
)
STORED = (
    "raftcluster.membership.state.",
    "raftcluster.membership.trust.endorsement",
    "raftcluster.membership.trust.generations",
)
"""Modules of `apply`, whose texts never change. `error_for` rewords their remedies."""


class Site(NamedTuple):
    """A place that gives an error its code."""

    module: str
    line: int
    error: RaftclusterError


@cache
def _sources() -> dict[str, ast.Module]:
    """Return the modules of the product that may make an error, by name."""
    found = {}
    for path in files():
        if path.parts[0] in FOLDERS and path.suffix == ".py":
            text = (ROOT / path).read_text()
            if re.search(r"raftcluster\.errors|rejected\(|try_again\(|class \w+\(Delivery", text):
                found[".".join(["raftcluster", *path.with_suffix("").parts[path.parts[0] == "raftcluster" :]])] = text
    return {name.removesuffix(".__init__"): ast.parse(text) for name, text in found.items()}


def _subclasses(kind: type[RaftclusterError]) -> Iterator[type[RaftclusterError]]:
    if kind.__module__.startswith("raftcluster."):
        yield kind
        for each in kind.__subclasses__():
            yield from _subclasses(each)


def _classes() -> set[type[RaftclusterError]]:
    for name, tree in _sources().items():
        if any(isinstance(node, ast.ClassDef) and node.bases for node in ast.walk(tree)):
            importlib.import_module(name)
    return set(_subclasses(RaftclusterError))


def _value(node: ast.expr, module: str) -> object:
    """Return the value of a literal or of a constant of the module, or None for a variable."""
    match node:
        case ast.Constant(value):
            return value
        case ast.Name(name):
            return getattr(importlib.import_module(module), name, None)
        case ast.Attribute(owner, name):
            return getattr(_value(owner, module), name, None)
    return None


def _sites() -> Iterator[Site]:
    for module, tree in _sources().items():
        made: dict[str, ast.expr] = {}
        for node in sorted((each for each in ast.walk(tree) if isinstance(each, ast.Assign | ast.Call)), key=_line):
            match node:
                case ast.Call(ast.Name(name), [first, *_]) if name in FACTORIES:
                    if isinstance(code := _value(first, module), str):
                        yield Site(module, node.lineno, FACTORIES[name](code, "text"))
                case ast.Call(ast.Name("with_code"), [first, second, *_]):
                    kind, code = _value(first, module), _value(second, module)
                    if isinstance(kind, type) and isinstance(code, str):
                        yield Site(module, node.lineno, with_code(kind, code, "text"))
                case ast.Assign([ast.Name(variable)], ast.Call(function)):
                    made[variable] = function
                case ast.Assign([ast.Attribute(ast.Name(variable), "code")], value) if variable in made:
                    kind, code = _value(made[variable], module), _value(value, module)
                    if isinstance(kind, type) and issubclass(kind, RaftclusterError) and isinstance(code, str):
                        error = kind("text")
                        error.code = code
                        yield Site(module, node.lineno, error)


def _line(node: ast.Assign | ast.Call) -> int:
    return node.lineno


def _as_the_caller_gets_it(site: Site) -> RaftclusterError:
    """Take a site's error through the log, if it can come that way, and through a socket."""
    error = site.error
    if type(error) is Rejected:
        machine = "cluster" if site.module.startswith("raftcluster.membership.") else ""
        stored = operations.error_of(operations.rejection(error), machine=machine)
        assert stored is not None
        error = stored
    return protocol.revive(protocol.describe(error))


def _bases(kind: type[RaftclusterError]) -> list[type[RaftclusterError]]:
    return [base for base in BASES if issubclass(kind, base)]


def test_each_class_has_only_the_base_that_was_decided() -> None:
    decided = {name: [base] if base else [] for base, names in CLASSES.items() for name in names.split()}
    assert {kind.__name__: _bases(kind) for kind in _classes()} == decided


def test_each_class_keeps_its_base_and_its_code_across_a_socket() -> None:
    for kind in _classes() - {protocol.Unsendable}:  # That one is raised before anything is sent.
        revived = protocol.revive(protocol.describe(_instance(kind)))
        assert (_bases(type(revived)), revived.code, revived.exit_code) == (_bases(kind), kind.code, kind.exit_code)


def _instance(kind: type[RaftclusterError]) -> RaftclusterError:
    """Return an error of this class, whatever arguments its constructor takes."""
    error = kind.__new__(kind)
    RaftclusterError.__init__(error, "text")
    return error


def test_each_code_reaches_its_caller_with_the_class_that_was_decided() -> None:
    found: dict[str, set[type[RaftclusterError]]] = {}
    for site in _sites():
        error = _as_the_caller_gets_it(site)
        assert error.code == site.error.code
        if error.code not in DECIDED_AT_THE_SITE:
            found.setdefault(error.code, set()).update(_bases(type(error)))
    assert found == {code: {base} for base, codes in CODES.items() for code in codes.split()}


def test_no_plain_rejection_advises_to_wait_unless_it_was_reviewed() -> None:
    suspects = {
        module
        for module, tree in _sources().items()
        for node in ast.walk(tree)
        if isinstance(node, ast.Call)
        and ast.unparse(node.func) in ("Rejected", "Declined")
        and SOUNDS_PASSING.search(ast.unparse(node))
    }
    assert suspects == REVIEWED.keys()


@cache
def _texts() -> dict[str, ErrorTexts]:
    classes = " ".join(CLASSES.values()).split()
    return {module: ErrorTexts(tree, classes) for module, tree in _sources().items()}


def _messages() -> Iterator[tuple[str, int, str]]:
    for module, found in _texts().items():
        yield from ((module, *each) for each in found.messages)


def _remedies() -> Iterator[tuple[str, int, str]]:
    for module, found in _texts().items():
        for line, text in found.remedies:
            yield (
                module,
                line,
                error_for("", "", remedy=text, machine="cluster").remedy if module.startswith(STORED) else text,
            )


def test_no_message_has_a_command_line() -> None:
    assert [each for each in _messages() if re.search(COMMAND_LINE, each[2])] == []


def test_no_message_has_a_local_path() -> None:
    checked = (each for each in _messages() if not each[0].startswith(NOT_LOCAL_PATHS + READERS))
    assert [each for each in checked if re.search(LOCAL_PATH, each[2])] == []


def test_remedy_about_the_cluster_has_no_list_of_fallbacks() -> None:
    assert [each for each in _remedies() if each[0].startswith(CLUSTER_PACKAGES) and re.search(FALLBACK, each[2])] == []


def test_command_in_a_remedy_has_backticks_unless_it_is_for_another_host() -> None:
    """The command line adds the user's -C to a command in backticks."""
    assert [
        (module, line, text)
        for module, line, text in _remedies()
        if re.search(f"(?<!`){COMMAND}", text) and not re.search(r"\b(there|on (a|another|one|each|the new|\{))", text)
    ] == []
