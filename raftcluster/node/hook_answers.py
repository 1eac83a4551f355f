"""Validation of the values that the hooks of an application's extension return.

These values are sent to other members and processes. An invalid one would fail there, and take all the valid data in
the same message with it. Each public function returns a value that is safe to send, or raises `WrongAnswerError`.

This module is pure: it reads no clock and does no I/O.
"""

import json
import re
from collections.abc import Collection, Iterable, Mapping
from typing import Any, Final

from raftcluster.codec import pack, unpack
from raftcluster.events.audit import Audited, TrailStep
from raftcluster.events.catalogue import EventKind
from raftcluster.extension import CheckCounts, Histogram, Metric

_CODE: Final = re.compile(r"[a-z][a-z0-9_-]{0,62}")
_METRIC_NAME: Final = re.compile(r"[a-zA-Z_][a-zA-Z0-9_]*")
_RESERVED_LABELS: Final = frozenset(["cluster", "node"])


class WrongAnswerError(Exception):
    """A hook returned a value that the node cannot use. The message completes the phrase "it returns ..."."""


def plain(answer: object) -> Any:
    """Return a hook's result after a round trip through the codec, which is how another process would receive it."""
    try:
        return unpack(pack(answer))
    except Exception as error:  # An application's object may raise anything.
        raise WrongAnswerError(f"something that is not a plain value ({error!s:.100})") from error


def printable(answer: object) -> Any:
    """Return a hook's result as a plain value, checking that it can also be rendered as JSON."""
    copy = plain(answer)
    try:
        json.dumps(copy, allow_nan=False)
    except (TypeError, ValueError) as error:
        raise WrongAnswerError(f"a value that JSON cannot represent ({error!s:.100})") from error
    return copy


def keys(answer: object, taken: Collection[str]) -> dict[str, Any]:
    """Validate and return a mapping of plain values. Its keys must be strings, and must not be in `taken`."""
    if not isinstance(answer, Mapping):
        raise WrongAnswerError(f"a {type(answer).__name__} instead of a mapping")
    for key in answer:
        if not isinstance(key, str):
            raise WrongAnswerError(f"the key {key!a:.80}, which is not a string,")
        if key in taken:
            raise WrongAnswerError(f"the key {key!a:.80}, which is already in use,")
    return dict(plain(dict(answer)))


def texts(answer: object) -> list[str]:
    """Validate and return a list of strings."""
    if isinstance(answer, str) or not isinstance(answer, Iterable):
        raise WrongAnswerError(f"a {type(answer).__name__} instead of a list of strings")
    return [text(each) for each in answer]


def text(answer: object) -> str:
    """Validate and return a string."""
    if not isinstance(answer, str):
        raise WrongAnswerError(f"a {type(answer).__name__} instead of a string")
    return str(plain(answer))


def alarms(answer: object, taken: Collection[str]) -> dict[str, str]:
    """Validate and return alarm texts by code. An empty or overlong code would make a peer close its link."""
    found = keys(answer, taken)
    for code in found:
        if not _CODE.fullmatch(code):
            raise WrongAnswerError(f"the code {code!a:.80} instead of up to 63 lowercase letters, digits, _ and -")
    return {code: text(each) for code, each in found.items()}


def check_counts(answer: object) -> CheckCounts:
    """Validate and return a `CheckCounts` of two integers."""
    if not isinstance(answer, CheckCounts) or not all(type(each) is int for each in answer):
        raise WrongAnswerError("something other than CheckCounts of integers")
    return answer


def metrics(answer: Iterable[object], taken: Collection[str]) -> list[Metric | Histogram]:
    """Validate and return metrics. A single invalid metric would make Prometheus reject the whole page."""
    found: dict[str, Metric | Histogram] = {}
    for each in answer:
        if not isinstance(each, Metric | Histogram):
            raise WrongAnswerError(f"a {type(each).__name__} instead of a Metric or Histogram")
        if not _METRIC_NAME.fullmatch(each.name) or each.name in taken or each.name in found:
            raise WrongAnswerError(f"the metric {each.name!a:.80}, whose name is invalid or already in use,")
        text(each.help)
        if not (_is_histogram(each) if isinstance(each, Histogram) else _is_metric(each)):
            raise WrongAnswerError(f"the metric {each.name} with invalid values or labels")
        found[each.name] = each
    return list(found.values())


def _is_histogram(histogram: Histogram) -> bool:
    numbers: list[object] = [*histogram.bounds, *histogram.counts, histogram.total]
    return len(histogram.counts) == len(histogram.bounds) + 1 and all(isinstance(each, int | float) for each in numbers)


def _is_metric(metric: Metric) -> bool:
    if isinstance(metric.labels, str) or not all(map(_METRIC_NAME.fullmatch, metric.labels)):
        return False
    if _RESERVED_LABELS.intersection(metric.labels):
        return False
    series: Mapping[Any, object] = metric.values if isinstance(metric.values, Mapping) else {(): metric.values}
    for key, number in series.items():
        labels = key if isinstance(key, tuple) else (key,)
        has_labels = len(labels) == len(metric.labels) and all(isinstance(each, str) for each in labels)
        if number is not None and not (has_labels and isinstance(number, int | float)):
            return False
    return True


def last_number(answer: object) -> int:
    """Validate and return the sequence number of a change in an audit trail."""
    if type(answer) is not int:
        raise WrongAnswerError(f"a {type(answer).__name__} instead of an integer")
    return answer


def changes(answer: Iterable[object]) -> list[Audited]:
    """Validate and return the changes of an audit trail."""
    found = []
    for each in answer:
        if not isinstance(each, Audited):
            raise WrongAnswerError(f"a {type(each).__name__} instead of an Audited")
        last_number(each.time)
        last_number(each.number)
        texts([each.log, each.action, each.subject, each.author, each.origin, each.reason])
        found.append(each)
    return found


def steps(answer: Iterable[object], after: int, kinds: Iterable[EventKind]) -> list[TrailStep]:
    """Validate and return the steps of an audit trail.

    Their numbers must be ascending and greater than `after`, and each event must match one of `kinds`.
    """
    fields = {kind.name: set(kind.fields) for kind in kinds}
    found = []
    for each in answer:
        if not isinstance(each, TrailStep):
            raise WrongAnswerError(f"a {type(each).__name__} instead of a TrailStep")
        if last_number(each.number) <= after:
            raise WrongAnswerError(f"the step {each.number} after the step {after}")
        if each.event is not None and each.event not in fields:
            raise WrongAnswerError(f"the event {each.event!a:.80}, which is not in its event_kinds,")
        if each.event is not None and set(each.fields) != fields[each.event]:
            raise WrongAnswerError(f"the event {each.event} with fields that do not match its kind")
        found.append(each._replace(fields=printable(dict(each.fields))))
        after = each.number
    return found
