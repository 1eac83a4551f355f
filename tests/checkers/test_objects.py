"""The models of the dict, the counter and the queue accept valid histories and reject invalid ones."""

import math
from random import Random

import pytest

from tests.checkers.objects import FULL, READS, TIMED_OUT, Call, Request, violations
from tests.objects.hosts import ObjectHost
from tests.support.object_requests import CLASSES, ObjectRequests, perform

UNKNOWN = object()


def sequence(kind, *steps):
    """One call a second, each as (method, arguments, result)."""
    return [
        [Call(at, math.inf if result is UNKNOWN else at + 0.1, Request(kind, "", method, arguments), result)]
        for at, (method, arguments, result) in enumerate(steps)
    ]


SET = ("set", ["a", 1], None)
ADD = ("add", [5, ""], 5)
PUT = ("put", ["x", 0, 9], 1)
TAKE = ("take", [0.5], ["x", 1, 1])
TAKE_FOR_LONG = ("take", [60], ["x", 1, 1])
ACKNOWLEDGE = ("acknowledge", [1], True)
ONCE = ("schedule", ["x", 0, 9, 0, 1], 1)
FAIL = ("fail", [1, 1, "broken", 60], True)
DEAD = [ONCE, TAKE_FOR_LONG, FAIL]

CASES = {
    "a stale read": ("dict", [SET, ("set", ["a", 2], None)], ("get", ["a"]), 2, 1),
    "a deleted key is back": ("dict", [SET, ("delete", ["a"], True)], ("contains", ["a"]), False, True),
    "a lost update": (
        "dict", [SET, ("compare_and_set", ["a", 1, 2], True)], ("compare_and_set", ["a", 1, 3]), False, True
    ),
    "a value is popped twice": ("dict", [SET, ("pop", ["a"], 1)], ("pop", ["a"]), None, 1),
    "setdefault overwrites": ("dict", [SET], ("setdefault", ["a", 2]), 1, 2),
    "half an update": (
        "dict", [("update", [{"a": 1, "b": 1}], UNKNOWN)], ("items", [""]), [["a", 1], ["b", 1]], [["a", 1]]
    ),
    "a lost addition": ("counter", [ADD], ("add", [1, ""]), 6, 1),
    "an addition counts twice": ("counter", [("add", [5, ""], UNKNOWN)], ("get", [""]), 5, 10),
    "an addition comes and goes": ("counter", [("add", [5, ""], UNKNOWN), ("get", [""], 5)], ("get", [""]), 5, 0),
    "a lost reset": ("counter", [ADD, ("reset", [""], 5)], ("get", [""]), 0, 5),
    "a lost item": ("queue", [PUT], ("take", [1]), ["x", 1, 1], None),
    "a taken item is lost": ("queue", [PUT, TAKE], ("len", []), 1, 0),
    "an item is put twice": ("queue", [("put", ["x", 0, 9], UNKNOWN)], ("len", []), 1, 2),
    "a priority is ignored": ("queue", [PUT, ("put", ["y", -1, 9], 2)], ("take", [1]), ["y", 2, 1], ["x", 1, 1]),
    "the newer item is first": ("queue", [PUT, ("put", ["y", 0, 9], 2)], ("take", [1]), ["x", 1, 1], ["y", 2, 1]),
    "a bound is ignored": ("queue", [PUT], ("put", ["y", 0, 1]), FULL, 2),
    "an item is back too early": ("queue", [PUT, TAKE_FOR_LONG], ("take", [1]), None, ["x", 1, 2]),
    "an attempt is not counted": ("queue", [PUT, TAKE], ("take", [1]), ["x", 1, 2], ["x", 1, 1]),
    "a returned item stays away": (
        "queue", [PUT, TAKE_FOR_LONG, ("postpone", [1, 1, 0], True)], ("is_ready", []), True, False
    ),
    "a former taker postpones": (
        "queue", [PUT, TAKE, ("take", [1], ["x", 1, 2])], ("postpone", [1, 1, 9]), False, True
    ),
    "a delivery after the acknowledgement": ("queue", [PUT, TAKE, ACKNOWLEDGE], ("take", [1]), None, ["x", 1, 2]),
    "two acknowledgements": ("queue", [PUT, TAKE, ACKNOWLEDGE], ("acknowledge", [1]), False, True),
    "a delay is ignored": ("queue", [("schedule", ["x", 0, 9, 60, None], 1)], ("take", [1]), None, ["x", 1, 1]),
    "the delay of a failure is ignored": ("queue", [PUT, TAKE, FAIL], ("count_ready", []), 0, 1),
    "an attempt fails twice": ("queue", [PUT, TAKE, FAIL], ("fail", [1, 1, "again", 0]), False, True),
    "an attempt too many": ("queue", [ONCE, TAKE], ("take", [1]), None, ["x", 1, 2]),
    "giving back uses up an attempt": (
        "queue", [ONCE, TAKE_FOR_LONG, ("give_back", [1, 1], True)], ("take", [1]), ["x", 1, 2], None
    ),
    "an item dies during its last attempt": ("queue", [ONCE, TAKE_FOR_LONG], ("count_dead", []), 0, 1),
    "an item without a limit dies": ("queue", [PUT, TAKE], ("retry", [1]), False, True),
    "a lost dead letter": ("queue", DEAD, ("dead_letters", []), [[1, "x", 1, "broken"]], []),
    "a wrong reason": ("queue", DEAD, ("dead_letters", []), [[1, "x", 1, "broken"]], [[1, "x", 1, TIMED_OUT]]),
    "a dead letter fills the bound": ("queue", DEAD, ("put", ["y", 0, 1]), 2, FULL),
    "a retried item stays away": ("queue", [*DEAD, ("retry", [1], True)], ("take", [1]), ["x", 1, 2], None),
    "a discarded item is retried": ("queue", [*DEAD, ("discard", [1], True)], ("retry", [1]), False, True),
    "a dead letter outlasts clear": ("queue", [*DEAD, ("clear", [], None)], ("count_dead", []), 0, 1),
}  # fmt: skip


@pytest.mark.parametrize(("kind", "before", "last", "right", "wrong"), CASES.values(), ids=CASES)
def test_injected_wrong_result_is_detected(kind, before, last, right, wrong):
    assert violations(sequence(kind, *before, (*last, right))) == []
    (found,) = violations(sequence(kind, *before, (*last, wrong)))
    assert found.startswith(f"{kind}: ")
    assert "none of these can follow" in found


def test_retries_of_a_request_count_as_one_operation_with_one_result():
    add, get = Request("counter", "", "add", [5, ""]), Request("counter", "", "get", [""])
    tries = [Call(0, math.inf, add), Call(3, 4, add, 5), Call(5, 6, add, 5)]
    assert violations([tries, [Call(1, 2, get, 5)], [Call(7, 8, get, 5)]]) == []
    assert violations([tries, [Call(4.5, 4.6, get, 0)]]) != []
    (found,) = violations([[*tries, Call(7, 8, add, 10)]])
    assert "several results" in found


def test_full_queue_is_no_outcome_but_an_earlier_try_is_not_applied_afterwards():
    other, put = (Request("queue", "", "put", [name, 0, 1]) for name in "xy")
    take = Request("queue", "", "take", [60])
    before = [[Call(0, 1, other, 1)], [Call(5, 6, Request("queue", "", "clear", []), None)]]
    refused = [Call(2, math.inf, put), Call(3, 4, put, FULL)]
    assert violations([*before, [*refused, Call(7, 8, put, 2), Call(9, 10, put, 2)]]) == []
    assert violations([*before, refused, [Call(7, 8, take, ["y", 2, 1])]]) != []
    assert "several results" in violations([*before, [Call(7, 8, put, 2), Call(9, 10, put, FULL)]])[0]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
def test_checker_accepts_a_valid_concurrent_history(seed):
    random, host = Random(seed), ObjectHost(*CLASSES.values())
    requests, history = ObjectRequests(random, "job"), []
    for number in range(2_000):
        host.advance(0.02)
        request, now = requests.choose(str(number // 300)), number * 0.02
        call = Call(now - random.uniform(0, 0.05), math.inf, request)
        is_unknown = request.method not in READS and random.random() < 0.03
        if not is_unknown or random.random() < 0.5:
            result = perform(request, host)
            if not is_unknown:
                requests.answered(request, result)
                call = call._replace(ret=now + random.uniform(0, 0.05), result=result)
        history.append([call])
    assert violations(history) == []
