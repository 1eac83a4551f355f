"""Logs for the recorder that neither unit tests nor fuzzers make.

They have large values, schemas, odd patterns, and tables at their limits.

A scenario yields entries, each a list of commands or an `OperationOf`; they are a second apart.
"""

from collections.abc import Iterator
from hashlib import blake2b, sha256
from itertools import product
from random import Random
from typing import Any, NamedTuple

from raftcluster.codec import pack, unpack
from raftcluster.config import limits as config_limits
from raftcluster.config import machine as config_machine
from raftcluster.internal import limits
from raftcluster.mail.greylist.lists import file_tables
from raftcluster.mail.greylist.machine import aliases, check
from raftcluster.mail.greylist.machine.record_merge import ROWS_MAX
from raftcluster.mail.greylist.machine.settings import NAMES
from raftcluster.mail.quarantine.machine import BATCH_MESSAGES, HAND_OVER_MS
from raftcluster.membership.state.tables import MAX_INVITATIONS
from raftcluster.membership.trust.generations import TRUST_TIMEOUT_MS
from raftcluster.notifications import machine as notifications_machine
from tests.long.fuzz.surfaces.cluster import CLUSTER_INFO, FOUNDER, GENESIS
from tests.long.fuzz.surfaces.lists import PATTERNS
from tests.support.cluster_log import Log, trust_command
from tests.support.cluster_log import key as public_key


class OperationOf(NamedTuple):
    """An entry that is for another machine than the scenario's, or has an id that a caller chose."""

    machine: str
    commands: list[Any]
    chosen_id: bytes = b""
    entries_late: int = 0
    """The number of entries that were applied since it was sent."""
    fingerprint: bytes = bytes(9)


Entries = Iterator[list[Any] | OperationOf]
ORIGIN = ("anna", "mx1", "mx1")
MANY = range(limits.HISTORY_REVISIONS + 2)


def cluster() -> Entries:
    yield [GENESIS]
    for command in (["mark"], ["restored", "c0", 7], ["recovered", "c0", 7]):
        yield [command, [*command, "more"], ["attributed", ORIGIN, command]]
    yield [["attributed", ORIGIN, ["transfer", ""]] for _ in MANY]


def config() -> Entries:
    packed, step = pack("x" * 150_000), config_limits.CONFIG_PART_BYTES
    digest = sha256(packed).digest()
    for number in (1, 1, 0):
        yield [["part", digest, len(packed), number, packed[number * step :][:step]]]
        yield [["transact", [], [["blob", "large", digest], ["blob", "copy", digest]], *ORIGIN]]
    yield [["part", digest, len(packed) + 1, 0, packed[:step]]]
    yield [["set", "large", n, *ORIGIN, None] for n in MANY]
    yield [["report", f"id-{n}", "mx1", 1, ""] for n in range(config_machine.CONFIG_REPORTS + 1)]
    number_only = {"type": "integer"}
    properties = {
        "one": {"oneOf": [number_only, {"minimum": 1}]},
        "list": {"prefixItems": [number_only], "items": False},
        "dict": {"properties": {"a": number_only}, "required": ["a"], "additionalProperties": False},
        "text": {"pattern": "^a"},
    }
    documents = [5, {"properties": {}, "x": 1}, {"properties": {"/": {}}}, {"properties": {"a": 5}}]
    yield [["schema", "typed", 1, each] for each in documents]
    yield [["schema", "typed", version, {"properties": properties}] for version in (2, 2, 1, 3)]
    values = [0, 1, "a", "b", [1], ["a"], [1, 2], {}, {"a": 1}, {"a": ""}, {"a": 1, "b": 1}]
    yield [["set", f"typed/{name}", value, *ORIGIN, None] for name, value in product(properties, values)]
    yield [["transact", [], [["blob", "typed/text", digest]], *ORIGIN]]


def _check(*parts: bytes, revision: int = 0) -> bytes:
    """Return the check of a network, a sender and a recipient, made under this revision of the settings."""
    triplet = b"".join(len(each).to_bytes(2) + each for each in parts)
    return revision.to_bytes(8) + blake2b(triplet, digest_size=16).digest() + b"node0001\0" + triplet


def greylist() -> Entries:
    triplets = product((b"192.0.2.0/24", b"2001:db8::/64", b"x"), (b"", b"a@x.org"), (b"b@y.org", b"c+d@z.org"))
    checks = [_check(*parts) for parts in triplets]
    selections = {"client": "2001:db8::/32", "sender": "<>", "recipient": "c@z.org", "recipient-domain": "y.org"}
    for kind, pattern in selections.items():
        yield checks
        yield [["forget", {kind: pattern}, *ORIGIN]]
    yield [checks[0].replace(b"node0001", b"node%04d" % n) for n in range(260)]
    yield [["forget", {"triplet": n.to_bytes(16)}, *ORIGIN] for n in MANY]
    yield [["settings", {"header": "%s %h %h"}, "", "", None, "mx1"]]
    yield [["settings", {"delay": 60 + n % 2}, "", "", None, "mx1"] for n in MANY]


def lists() -> Entries:
    odd = ["x" * 321, "abc." * 64 + "org", "a@*.x.org", "a\x01@x.org", "prvs=0123abcdef=a@x.org", "b-123@x.org"]
    patterns = [each for each in PATTERNS if each.isprintable()] + odd
    for kind in ("client", "client-name", "sender", "sender-domain", "recipient", "recipient-domain"):
        yield [["add", [["allow", kind, each, "", None]], *ORIGIN, False] for each in patterns]
    yield [["add", [["allow", "sender", "<>", "", 1]], *ORIGIN, True] for _ in MANY]


def notifications() -> Entries:
    yield [["seek", f"c{n}", 0] for n in range(notifications_machine.NOTIFICATION_CONSUMERS + 1)]


def cluster_renaming() -> Entries:
    yield [GENESIS]
    for name in ("mx9.example.org", "MX9.example.org", "mx9.example.org", "-", ""):
        yield [["name", node, name] for node in ("id-1", "id-9")]
    for name in ("mta/2", "gateway/1", "third/1", "ü", "", "mta"):
        yield [["attributed", ORIGIN, ["product", name]]]
    yield [["report", "id-1", name, []] for name in ("other/1", "gateway/2", "mta/3")]


def greylist_settings() -> Entries:
    texts = [
        "",
        "later",
        "%s %r",
        "%s %s",
        "100 %",
        "a\nb",
        "x" * 500,
        "a.example b.example",
        "postgrey/24/64/9",
        "postgrey/24",
    ]
    choices = "pool exempt off all suspicious address domain none".split()
    for name in NAMES:
        values = [True, False, 0, 1, 59, 60, 86_400, 86_401, -1, 0.5, *texts, *choices, None]
        yield [["configure", {name: value}, "", "", None, "mx1"] for value in values]


def greylist_aliases() -> Entries:
    """Yield checks of triplets that share aliases, under waits of a few seconds.

    First attempts, retries and expiries coincide, some of them to the millisecond.
    """
    random = Random(1)
    settings = {"lab": True, "delay": 2, "access_line_delay": 3, "window": 6, "life": 9, "auto_allow": 0}
    yield [["configure", settings, "", "", None, "mx1"]]
    kinds = (aliases.ATTEMPT, aliases.FORMER, aliases.SENDER, aliases.CORRESPONDENT, aliases.VOUCHED, b"?")

    def key(second: int, is_alias: bool = False) -> bytes:
        """Mostly a recent one."""
        return bytes([second + 20 - random.randrange(random.choice((3, 6, 16))), is_alias]) * 8

    def checked(second: int) -> bytes:
        chosen = random.choices(kinds, (6, 3, 6, 2, 1, 1), k=random.randrange(4))
        related = b"".join(aliases.ALIAS.pack(kind, key(second, kind in aliases.STORED)) for kind in chosen)
        flags = check.ALIASED | check.HASHED | random.choice((0, 0, 0, check.REPEATED, check.ACCESS_LINE))
        head = check.HEAD.pack(1, key(second), b"node%04d" % random.randrange(2), flags)
        return head + bytes(16) + related + bytes([len(related)])

    for second in range(230):
        yield [*(checked(second) for _ in range(4)), ["aliases", [[key(second, True), key(second)]]]]
    yield [["aliases", rows] for rows in (5, [[b"short", key(0)]])]
    yield [["aliases", [[bytes(16), bytes(16)]] * rows] for rows in (ROWS_MAX, ROWS_MAX + 1)]


def lists_files() -> Entries:
    part, change = ["allow", "client", ["*"], [""]], ["added", [["allow", "client", "*", ""]], 1]
    versions = [f"{n:032x}" for n in range(file_tables.LIST_FILES + 1)]
    yield [["upload", versions[0], 0, each] for each in (5, ["allow", "client", [5], [""]], [*part[:3], []])]
    yield [["upload", version, 0, part] for version in ("x", *versions)]
    yield [["upload", versions[0], number, part] for number in (3, 1)]
    yield [["import", "a", "", versions[0], [each], *ORIGIN] for each in (5, ["added", [[5]], 1])]
    yield [["import", name, "", versions[0], [change], *ORIGIN] for name in ("", "x" * 999)]
    yield [["import", version, "", version, [change], *ORIGIN] for version in versions]
    yield [["upload", versions[-1], 0, part], ["import", "one more", "", versions[-1], [change], *ORIGIN]]
    for previous, version in ((versions[1], ""), (versions[0], versions[-1]), (versions[-1], "")):
        yield [["import", versions[0], previous, version, [change, change], *ORIGIN]]
    wide = ["*", "postmaster@", "@", "/^mx[0-9]+$/", "/(/", "//", "unknown", "bücher.example", "192.0.2", "a@b@"]
    for kind in ("client", "client-name", "sender", "sender-domain", "recipient", "recipient-domain"):
        yield [["add", [["allow", kind, each, "", None]], *ORIGIN, False] for each in wide]


def _two_voters() -> Log:
    """Return the log of a cluster whose second member has joined and votes."""
    log = Log()
    log.apply(*GENESIS)
    log.apply("invite", "t2", b"k" * 32, "mx2.example.org", 3_600, [])
    joiner = ["id-2", "mx2.example.org", "192.0.2.2", 9777, "mta/1", 1, "standalone", "t2", b"h" * 32, b"csr-2"]
    number = log.apply("begin", "x", joiner)
    log.apply("csr", number, "id-1", b"csr-1")
    log.mint()
    log.trust("id-1")
    log.switch("id-1")
    log.apply("retire", number)
    log.apply("promoted", "id-2")
    log.amend()
    return log


def cluster_roles() -> Entries:
    """Yield the steps by which a voter becomes an observer and returns, and each of them at a wrong moment."""
    log = _two_voters()
    yield from ([unpack(each)] for each in log.commands)
    yield [["prefer", names] for names in (["id-2", "id-1", "id-2"], ["id-9"], [5], [])]
    steps = [["promoted", "id-2"], ["demoted", "id-2"], ["amend-without", "id-2"], ["amend-without", "id-2"]]
    yield steps
    for role in ("king", "voter", "observer", "observer", "voter", "observer"):
        yield [["attributed", ORIGIN, ["role", "id-2", role]]]
    yield [["role", "id-1", "observer"], ["leaving", "id-1"], ["amend", "x", "id-2"], *steps]
    head = log.head()
    for node in head.voters:
        yield [["amended", head.sequence + 1, node, [public_key(head.generation, node), b"signature"]]]
    yield steps
    yield [["standing", "id-2", newest, request] for newest, request in product((1, 2), (b"", b"csr"))]
    yield [["role", "id-1", "observer"], ["role", "id-2", "voter"], *steps]


def quarantine_upkeep() -> Entries:
    """Yield commands about more messages than one command or one tick takes."""
    message_ids = [number.to_bytes(16) for number in range(BATCH_MESSAGES + 1)]
    envelope = [b"a@example.net", "", "", False, [[b"box@example.org", "", ""]]]
    captures = [
        ["capture", each, envelope, bytes(32), 7, "1", "", 30 * 86_400_000, "mx1", bytes(32)] for each in message_ids
    ]
    yield captures
    for changes in ({}, {"colour": 1}, {"retention": 3_599}, {"retention": 3_600}, {"retention": None}):
        yield [["settings", changes, *ORIGIN]]
    yield [["export", each, "anna", "mx1"] for each in (message_ids[0], b"?" * 16)]
    yield [["claim", message_ids[0], 1, "id-1", "mx1", "anna", 60_000]]
    yield [["discard-many", chosen, *ORIGIN] for chosen in (message_ids, message_ids[:3], message_ids[:3], [5])]
    yield [["evict", chosen, "mx1"] for chosen in (message_ids, message_ids[:6], [5])]
    yield [["settings", {"when_full": "evict"}, *ORIGIN], ["evict", message_ids[:6], "mx1"]]
    yield [["settings", {"messages": 1}, *ORIGIN], *captures[1:4]]


def greylist_backlog() -> Entries:
    """Yield more triplets than one step of a sweep or of expiry takes, and go on until both are done."""
    settings = {"lab": True, "delay": 2, "window": 30, "life": 40, "auto_allow": 0}
    yield [["configure", settings, "", "", None, "mx1"]]
    checks = [_check(b"192.0.2.0/24", b"%d@x%d.org" % (n, n % 2), b"b@y.org", revision=1) for n in range(200)]
    yield checks
    yield [["forget", {"sender-domain": "x0.org"}, *ORIGIN]]
    for second in range(130):
        yield [checks[second % 3]]


def greylist_training() -> Entries:
    """Yield retries that come after the window: during the training, at the end of a record's life, and afterwards."""
    settings = {"lab": True, "delay": 2, "window": 4, "life": 70, "auto_allow": 0, "training": True}
    yield [["configure", settings, "", "", None, "mx1"]]

    def check_of(sender: int, revision: int) -> bytes:
        return _check(b"192.0.2.0/24", b"%d@x.org" % sender, b"b@y.org", revision=revision)

    yield [check_of(sender, 1) for sender in range(80)]
    for sender in range(75):
        yield [check_of(sender, 1), check_of(100 + sender, 1)]
    yield [["configure", {"training": False}, "", "", None, "mx1"]]
    yield [check_of(sender, 2) for sender in range(160, 175)]


def config_pieces() -> Entries:
    """Yield the pieces of a value of two parts: early, repeated, overlapping and malformed ones among them."""
    packed = pack("x" * 150_000)
    digest = sha256(packed).digest()
    step = config_limits.CONFIG_PART_BYTES
    use = ["transact", [], [["blob", "large", digest]], *ORIGIN]

    def piece(number: int, start: int, stop: int) -> list[Any]:
        part = packed[number * step :][:step]
        return ["piece", digest, len(packed), number, start, part[start:stop]]

    for start, stop in (10, 20), (0, 10), (0, 10), (11, 20), (5, 30), (0, 5), (30, 30), (30, step):
        yield [piece(0, start, stop)]
    yield [["piece", digest, len(packed), 0, start, b"x"] for start in (-1, step - 1, step, "0", None)]
    yield [["piece", digest, len(packed) + 1, 0, 0, b"x"], ["piece", digest, len(packed), 2, 0, b"x"]]
    yield [piece(1, 0, 100), use]
    yield [["piece", digest, len(packed), 1, 100, b"y" * (len(packed) - step - 100)], use]
    yield [piece(1, 100, step), use]
    yield [piece(0, 0, 10)]


def cluster_invitations() -> Entries:
    """Yield more invitations than are remembered. Those that have expired or were revoked make room."""

    def invite(number: int, seconds: int = 3_600) -> list[Any]:
        return ["invite", f"t{number}", b"k" * 32, f"mx{number}.example.net", seconds, []]

    yield [GENESIS]
    yield [invite(0, 2), *map(invite, range(1, MAX_INVITATIONS))]
    for number in range(MAX_INVITATIONS, MAX_INVITATIONS + 4):
        yield [invite(number)]
    yield [["revoke", "t2"], ["revoke", "t1"], *(invite(MAX_INVITATIONS + n) for n in (4, 5, 6))]


def _dismantle(name: str = CLUSTER_INFO[1], every_node: bool = True) -> list[Any]:
    return ["attributed", ORIGIN, ["dismantle", "event-1", name, every_node, "a test"]]


def cluster_dismantling() -> Entries:
    """Yield `dismantle` without its confirmations, with them, repeated, and followed by other changes."""
    yield from ([unpack(each)] for each in _two_voters().commands)
    yield [_dismantle("another"), _dismantle(every_node=False)]
    yield [_dismantle(), _dismantle()]
    yield [["destroy", "event-2", CLUSTER_INFO[1], True, "", False], ["prefer", []]]
    yield [["keep-queues", each] for each in ("stranger", FOUNDER[0], FOUNDER[0])]
    yield OperationOf("config", [["set", "late", 1, *ORIGIN, None]])


def cluster_dismantling_too_late() -> Entries:
    """Yield `dismantle` after `destroy`, whose decision stands."""
    yield [GENESIS]
    yield [["destroy", "event-2", CLUSTER_INFO[1], True, "", False], _dismantle()]


def cluster_removal_of_a_stopped_partner() -> Entries:
    """Yield the removal of one of two voters, with a `switch` in each second up to the deadline."""
    log = _two_voters()
    log.apply("leaving", "id-2")
    number = log.apply("removed", "id-2")
    log.apply("csr", number, "id-1", b"csr-1")
    log.mint()
    yield from ([unpack(each)] for each in log.commands)
    yield [["switch", number]]
    yield [trust_command(log.view, "id-1")]
    for _ in range(TRUST_TIMEOUT_MS // 1_000):
        yield [["switch", number]]


def notifications_escalation() -> Entries:
    """Yield each severity under a key that is open with each other one."""
    yield []  # The features apply from the second entry on.
    for first, second in product(notifications_machine.SEVERITIES, repeat=2):
        key = f"{first} {second}"
        yield [["publish", severity, "disk", key, None, 60_000, "mx1"] for severity in (first, second, first)]
    yield [["acknowledge", position, "anna", "mx1"] for position in range(1, 6)]


def _content(number: int, digest: bytes = bytes(32), seconds: int = 3_600) -> list[Any]:
    """Return the fields of a held message with three recipients."""
    envelope = [b"a@example.net", "", "", False, [[b"box%d@example.org" % n, "", ""] for n in range(3)]]
    return [number.to_bytes(16), envelope, digest, 7, "1", "", seconds * 1_000, FOUNDER[1]]


def _capture(number: int, seconds: int = 3_600) -> list[Any]:
    return ["capture", *_content(number, seconds=seconds), bytes(32)]


def quarantine_hand_over() -> Entries:
    """Yield captures during pauses that are canceled, completed and abandoned, and during those of other members."""
    node_id, node = FOUNDER[:2]
    yield [_capture(0)]
    yield [["hand-over", 5, node], ["end-hand-over", node_id, 0, "yes"], ["end-hand-over", node_id, 0, True]]
    yield [["hand-over", "id-2", "mx2.example.org"], _capture(1), ["hand-over", "predecessor", node], _capture(2)]
    for since, is_complete in ((5_000, False), (7_000, True)):  # These are the times of their entries.
        yield [["hand-over", node_id, node], ["end-hand-over", node_id, 1, is_complete], _capture(3)]
        yield [["end-hand-over", node_id, since, is_complete], _capture(since), ["merge", [], node]]
    for _ in range(HAND_OVER_MS // 1_000 + 1):
        yield [_capture(4)]


def quarantine_merging() -> Entries:
    """Yield copies of records that are new, known, expired, malformed, or have the id of another message."""

    def copy(number: int, expires: int, *states: str, digest: bytes = bytes(32), captured: int = 1) -> list[Any]:
        releases = [[n, state, 9, "id-9", "mx9", "anna", 1, 5, 1, 1, "250", 9] for n, state in enumerate(states, 1)]
        return [_content(number, digest), bytes(32), captured, expires, releases]

    def merge(*copies: Any) -> list[Any]:
        return ["merge", list(copies), FOUNDER[1]]

    day = 86_400_000
    yield [_capture(1), _capture(2), _capture(3, seconds=2)]
    yield [["claim", (1).to_bytes(16), 1, "id-1", "mx1", "anna", 60_000]]
    yield [merge(copy(3, day), copy(4, 4_000), copy(5, 4_001), copy(6, 999 * day, captured=day))]
    yield [merge(copy(1, day, "failed", "failed", "delivered"), copy(2, day, digest=b"x" * 32))]
    yield [merge(copy(1, 1, "delivered", "delivered", "failed"))]
    malformed = (5, copy(7, day, "claimed"), copy(7, day, *["failed"] * 4), copy(7, day, captured=-1))
    yield [merge(copy(8, day), each) for each in malformed]
    yield [["discard-many", [(2).to_bytes(16)], *ORIGIN], merge(copy(2, day))]
    yield [["settings", {"messages": 1}, *ORIGIN]]
    yield [merge(*(copy(n, day) for n in range(count))) for count in (BATCH_MESSAGES + 1, BATCH_MESSAGES)]


def quarantine_division() -> Entries:
    """Yield the commands that a dismantled cluster still applies, and one that it refuses."""
    first, second = message_ids = [number.to_bytes(16) for number in (1, 2)]
    yield [_capture(1), _capture(2), ["claim", first, 1, "id-1", "mx1", "anna", 60_000]]
    yield [["keep", "id-1", message_ids]]
    yield OperationOf("cluster", [_dismantle()])
    yield [_capture(3), ["finish", first, 1, 1, True, "250", "anna", "mx1"]]
    yield [["keep", "id-1", each] for each in ([second, 5], [first] * (BATCH_MESSAGES + 1), [first] * BATCH_MESSAGES)]
    yield [["keep", "id-2", message_ids]]


def quarantine_chosen_ids() -> Entries:
    """Yield commands whose ids a caller chose: new, repeated, several at once, and retried after a passing refusal."""
    first, second, third = (each * 16 for each in (b"a", b"b", b"c"))
    node_id, node = FOUNDER[:2]
    yield []  # The features apply from the second entry on.
    yield OperationOf("quarantine", [_capture(1)], first)
    yield OperationOf("quarantine", [_capture(2)], first)
    yield OperationOf("quarantine", [_capture(3), ["nonsense"]], first + second)
    yield [["hand-over", node_id, node]]
    yield OperationOf("quarantine", [_capture(4)], third)
    yield [["end-hand-over", node_id, 6_000, False]]
    yield OperationOf("quarantine", [_capture(4)], third, entries_late=2)
    for _ in range(2):
        yield OperationOf("quarantine", [_capture(4)], third)


def quarantine_fingerprints() -> Entries:
    """Yield calls with fingerprints: a refusal that passes, another call with its id, its retries, and no machine."""
    message_id, other = b"a" * 16, b"b" * 16
    node_id, node = FOUNDER[:2]
    yield []
    yield [["hand-over", node_id, node]]
    yield OperationOf("quarantine", [_capture(1)], message_id, fingerprint=b"\1same....")
    yield [["end-hand-over", node_id, 6_000, False]]
    yield OperationOf("quarantine", [_capture(2)], message_id, fingerprint=b"\1other...")
    for _ in range(2):
        yield OperationOf("quarantine", [_capture(1)], message_id, fingerprint=b"\1same....")
        yield OperationOf("unknown", [None], other, fingerprint=b"\1same....")


SCENARIOS = (
    cluster,
    config,
    greylist,
    lists,
    notifications,
    cluster_renaming,
    greylist_settings,
    greylist_aliases,
    lists_files,
    cluster_roles,
    quarantine_upkeep,
    greylist_backlog,
    greylist_training,
    config_pieces,
)
"""The name of each scenario begins with that of its machine."""
OF_ADDITIONS = (
    cluster_invitations,
    cluster_dismantling,
    cluster_dismantling_too_late,
    notifications_escalation,
    quarantine_hand_over,
    quarantine_merging,
    quarantine_division,
    quarantine_chosen_ids,
    quarantine_fingerprints,
    cluster_removal_of_a_stopped_partner,
)
"""The scenarios of what the last release has added."""
