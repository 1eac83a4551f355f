"""Builds the explanation of a verdict from the tables.

In addition to the keys that `Greylist.explain` describes, its result has these:

* `passes_at_ms` is the time at which the wait ends, and `cluster_time_ms` is the time of the explanation.
* `network`, `sender` and `recipient` are the triplet in normal form, and `key` is its record's key in hexadecimal.
* `pool` is the client's pool, or None.
* `delay_seconds`, `window_seconds` and `life_seconds` are the durations that apply to the mail, and `settings_revision`
  is the revision of the settings that they come from.
* `reply` is the reply text for a deferred mail, and is empty for one that passes. The `Explainer` adds this key.
"""

from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.machine import ReadTables
from raftcluster.mail.greylist import reasons
from raftcluster.mail.greylist.inherited.records import read_inherited
from raftcluster.mail.greylist.local.records import Own, living_client, living_record, living_related
from raftcluster.mail.greylist.machine.aliases import ATTEMPT, CORRESPONDENT, FORMER, SENDER
from raftcluster.mail.greylist.machine.record import node_text
from raftcluster.mail.greylist.machine.rules import DEFER, PASS
from raftcluster.mail.greylist.machine.settings import Settings
from raftcluster.mail.greylist.machine.standing import standing_of
from raftcluster.mail.greylist.machine.tombstones import ActiveTombstones
from raftcluster.mail.greylist.records.wait_states import ENDED
from raftcluster.mail.greylist.request import CheckRequest
from raftcluster.mail.greylist.verdict import undecided


def as_exempt(explanation: dict[str, Value], reason: str) -> dict[str, Value]:
    """Rewrite an explanation for a mail that is exempt for `reason`, regardless of its records."""
    verdict = {"action": PASS, "rule": reason, "text": f"no wait: {_text(reason)}", "seconds_left": 0}
    return {**explanation, **verdict, "passes_at_ms": explanation["cluster_time_ms"]}


def as_undecided(explanation: dict[str, Value], settings: Settings) -> dict[str, Value]:
    """Rewrite a record-based explanation for a mail that the cluster cannot decide."""
    if explanation["rule"] == reasons.INHERITED:  # Each node looks up these records locally.
        return explanation
    verdict = undecided(settings.without_cluster(), Unavailable.code, settings.delay, settings.text, b"")
    by_records = f"{explanation['action']} ({explanation['rule']}: {explanation['text']})"
    return {
        **explanation,
        "action": verdict.action,
        "rule": verdict.reason,
        "text": f"the cluster cannot decide; with a quorum the answer would be {by_records}",
        "seconds_left": verdict.seconds_left,
        "passes_at_ms": explanation["cluster_time_ms"] + 1000 * verdict.seconds_left,
    }


def explain(request: CheckRequest, own: Own, tables: ReadTables, now: int) -> dict[str, Value]:
    """Explain which verdict a request would get from the records at `now`. Call this inside a `Host.query`.

    `own` holds the node's local records if it decides without the cluster, and is empty otherwise. In the result,
    keys that end in `_ms` are cluster time, and keys that end in `_seconds` are durations.
    """
    current = request.current
    settings = current.settings
    is_longer = request.waits != current.waits
    delay = request.waits.delay // 1000 if is_longer else settings.delay
    tombstones = ActiveTombstones(tables, now)
    _, record = living_record(tables, request.key, own.record, tombstones, now)
    _, known = living_client(tables, request.network, own.client, tombstones, now)
    related = living_related(tables, request, own.related, tombstones, now)
    is_allowed = known is not None and known.is_allowed(now, settings.auto_allow)
    standing = standing_of(record, related, now, request.waits)
    first, expires, passed, kind = standing.first, standing.expires, standing.passed, standing.kind
    standing.decide(not request.sender)
    action = PASS if standing.passed else DEFER
    left = standing.left
    if kind in (ATTEMPT, FORMER):  # The deciding record belongs to another triplet.
        record = next(
            each for _, each in related if (each.first, each.expires, each.passed) == (first, expires, passed)
        )
    if kind == SENDER:
        rule = reasons.SENDER
        text = f"no wait: {_text(rule)}"
    elif kind == CORRESPONDENT:
        rule = reasons.CORRESPONDENT
        text = f"no wait: {_text(rule)}"
    elif not expires:
        rule = reasons.NEW
        text = _text(rule).format(delay=delay)
    elif action == DEFER:
        rule = reasons.EARLY
        text = _text(rule).format(age=(now - first) // 1000, delay=delay)
    elif standing.before:
        rule = reasons.KNOWN
        text = _text(rule)
    else:
        rule = reasons.WAITED
        text = _text(rule).format(age=standing.delayed // 1000)
    if is_longer and action == DEFER:
        text += " (access_line_delay: the client's name is that of an access line)"
    if kind == ATTEMPT:
        text += " (from another host of the sender's pool, or in another spelling)"
    elif kind == FORMER:
        text += " (under a former network width)"
    if read_inherited(request, tables, now):
        action = PASS
        left = 0
        rule = reasons.INHERITED
        text = f"no wait: {_text(rule)}"
    elif (request.may_be_allowed if current.counts_clients else request.hinted) and known is not None and is_allowed:
        action = PASS
        left = 0
        rule = reasons.CLIENT
        text = "no wait: " + _text(rule).format(passes=known.passes, needed=settings.auto_allow)
    if settings.training and action == DEFER:
        action = PASS
        text = f"{text}; in training it passes anyway"
    counters = record.counters if record else ()
    return {
        "action": action,
        "rule": rule,
        "text": text,
        "seconds_left": -(-left // 1000),
        "passes_at_ms": now + left,
        "key": request.key.hex(),
        "network": request.network.decode(),
        "pool": (current.has_aliases and settings.pools and request.findings.pool) or request.pool or None,
        "sender": request.sender.decode("utf-8", "backslashreplace"),
        "recipient": request.recipient.decode("utf-8", "backslashreplace"),
        "first_seen_ms": record.first if record else None,
        "last_seen_ms": record.last if record else None,
        "expires_ms": record.expires if record else None,
        "seen_by": [
            {"node": node_text(node), "deferred": deferred, "passed": passes}
            for node, deferred, passes in counters
            if node != ENDED
        ],
        "client": {
            "allowed": is_allowed,
            "passes": known.passes if known else 0,
            "needed": settings.auto_allow,
            "served": known.served if known else 0,
            "expires_ms": known.expires if known else None,
        },
        "cluster_time_ms": now,
        "delay_seconds": delay,
        "window_seconds": settings.window,
        "life_seconds": settings.life,
        "settings_revision": current.revision,
    }


def _text(reason: str) -> str:
    return reasons.REASONS[reason].explanation
