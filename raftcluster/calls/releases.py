"""Records which release added which calls and arguments. This module is pure.

During an upgrade, a client may talk to a node of an earlier release. The client's connection then passes each call
through `for_older_node`. Code that makes a call therefore need not know the node's release, and can catch `NodeTooOld`
if the call is optional.

The row of a released version never changes, because nodes of that version are identified by the row's `minor`. Add a
new call or argument to the row of the unreleased version. If `RELEASES` has no such row, add one with the next `minor`.
A test compares the rows with what each release recorded.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from raftcluster.codec import Value
from raftcluster.errors import Rejected


class Additions(NamedTuple):
    """The calls and arguments that one release added."""

    release: str
    minor: int
    """The release number that a node reports to its clients. The later build of 0.1 reports the same as 0.2."""
    calls: Sequence[str]
    arguments: Mapping[str, Sequence[str]]
    """The arguments added to existing calls, by call name. Each defaults to False, None, 0 or an empty value."""


RELEASES: Final = (
    Additions(
        "0.2",
        minor=1,
        calls="""files.get files.hosts files.log files.put files.remove files.results files.rollback files.stored
        maillog.write quarantine.headers""".split(),
        arguments={"quarantine.list": ["address", "recipient", "sender", "since"], "web.token": ["desk"]},
    ),
    Additions(
        "0.3",
        minor=2,
        calls="""changes.watch members.prefer members.preferred members.set_role quarantine.census quarantine.configure
        quarantine.copies quarantine.describe quarantine.discard_many quarantine.export quarantine.is_malware
        quarantine.release_alone quarantine.release_many quarantine.search quarantine.select quarantine.settings
        quarantine.settings_after web.links web.withdraw""".split(),
        arguments={
            "backup": ["with_mail"],
            "backups.schedule": ["with_mail"],
            "certs.export": ["observer"],
            "members.invite": ["observer"],
            "quarantine.release": ["again"],
            "web.revoke": ["author"],
            "web.token": ["author"],
        },
    ),
    Additions(
        "0.4",
        minor=3,
        calls=["config.problem", "greylist.records.forgetting", "members.confirm_clock"],
        arguments={
            "backup": ["progress"],  # The client calls this function itself, and never sends it.
            "greylist.records.show": ["look_at"],
            "members.remove": ["force"],
            "members.replace": ["force"],
            "objects.read": ["caller"],
            "propose": ["caller"],
        },
    ),
    Additions("0.5", minor=4, calls=["has_result"], arguments={"config.problem": ["applied"]}),
    Additions(
        "0.6", minor=5, calls=["config.unregister", "greylist.count_undecided", "maillog.count_dropped"], arguments={}
    ),
    Additions("0.7", minor=6, calls=["teardown.destroy_this_host"], arguments={"logs.lines": ["own_only"]}),
    Additions("0.8", minor=7, calls=["config.updates", "status.metrics"], arguments={}),
    Additions("1.0", minor=8, calls=["greylist.check_many", "members.is_following"], arguments={}),
)
MINOR: Final = RELEASES[-1].minor

RESTART_NODE: Final = "restart the node: it runs an older version than this process"
_OMITTABLE: Final = ("applied", "author", "caller", "force", "look_at")
"""Arguments that can be omitted for an older node, because that node does what was asked even without them."""


class NodeTooOld(Rejected):
    """The node's release lacks this call, or one of its arguments."""


def lacks_call(minor: int, call: str) -> bool:
    """Return True if the call was added after release `minor`."""
    return any(minor < added.minor and call in added.calls for added in RELEASES)


def for_older_node(minor: int, call: str, arguments: Value) -> Value:
    """Return a call's arguments, without those that a node of release `minor` may not know.

    Raises `NodeTooOld` if that release lacks the call itself, or an argument that cannot be dropped.
    """
    for added in RELEASES:
        is_lacking = minor < added.minor
        if is_lacking and call in added.calls:
            raise NodeTooOld(f"{call} needs a node of release {added.release}", subject=call, remedy=RESTART_NODE)
        if not isinstance(arguments, dict):
            continue
        for name in added.arguments.get(call, ()):
            if not arguments.get(name) or (is_lacking and name in _OMITTABLE):
                arguments = {other: value for other, value in arguments.items() if other != name}
            elif is_lacking:
                text = f"the argument {name} of {call} needs a node of release {added.release}"
                raise NodeTooOld(text, subject=call, remedy=RESTART_NODE)
    return arguments
