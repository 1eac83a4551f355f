"""Every call takes a subclass of `str` as its text, and refuses a `timedelta` in the same way.

The cases come from the signatures of a node and a worker, so that no new call is left out.
"""

import asyncio
import enum
import inspect
from annotationlib import Format
from collections.abc import Callable, Iterator
from datetime import timedelta
from functools import wraps
from operator import attrgetter
from typing import Any

import pytest

from raftcluster import RaftclusterError, Rejected
from raftcluster.config.rules import CyclicValue, ValueTooLarge
from raftcluster.testing import Cluster
from tests.library import generated_calls
from tests.library.generated_calls import Jobs, Notes, Runs, Step

pytestmark = [pytest.mark.usefixtures("real_nodes"), pytest.mark.slow]

SECONDS = 30.0
MINUTE = timedelta(minutes=1)
WORKER_PARTS = "config config.local greylist greylist.correspondents greylist.lists greylist.records lease"
WORKER_PARTS += " notifications quarantine"
NODE_PARTS = f"{WORKER_PARTS} backups certs files members tokens"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(1, Runs, Notes, Jobs, replay=False) as made:
        yield made


@pytest.fixture(params=["node", "worker"])
def host(cluster: Cluster, request: pytest.FixtureRequest) -> Any:
    return cluster[0] if request.param == "node" else cluster.worker(0)


def as_choices(value: Any) -> Any:
    """Replace each text with the member of an enum, which `str` and `format` turn into its name."""
    if isinstance(value, str):
        return enum.Enum("Choice", {"MEMBER": value}, type=str)["MEMBER"]
    if type(value) in (list, tuple):
        return type(value)(map(as_choices, value))
    if isinstance(value, dict):
        return {as_choices(key): as_choices(each) for key, each in value.items()}
    return value


def error_of(call: Callable[..., Any], *arguments: Any, **named: Any) -> Exception | None:
    try:
        if inspect.isawaitable(result := call(*arguments, **named)):
            asyncio.run(result)  # type: ignore[arg-type]
    except (RaftclusterError, TypeError) as error:
        return error
    return None


def test_no_call_refuses_a_subclass_of_str(host: Any) -> None:
    parts = generated_calls.parts_of(host)
    refusals = []
    for path in generated_calls.paths():
        usual = generated_calls.usual_arguments(path, parts)
        # The client of a check is converted with `str`, which saves a test of its type for each mail.
        given = {name: each if name == "client" else as_choices(each) for name, each in usual.items()}
        for method in filter(None, [Step(path, {}).method(parts), Step(path, {}).method(parts, "a")]):
            if "Choice" in str(error := error_of(method, **given)):
                refusals.append(f"{path}: {error}")
    assert refusals == []


def test_subclass_of_str_is_stored_as_its_text(host: Any) -> None:
    key, value, node = as_choices(["choices/key", {"a": ["b"]}, "mx0"])
    host.config.set(key, value, node=node, reason=as_choices("why"), deadline=SECONDS)
    assert host.config.get("nodes/mx0/choices/key") == host.config.get(key) == {"a": ["b"]}
    assert host.config.get("choices/unset", key) is key
    assert host.propose(as_choices("runs"), ["add", {"key": type(host).__name__}], deadline=SECONDS) == 1
    with host.lease(as_choices("scan"), wait=SECONDS):
        assert "scan" in str(host.lease.list())


def test_conversion_leaves_endless_values_to_the_validation(cluster: Cluster) -> None:
    cyclic = [as_choices("a")]
    cyclic.append(cyclic)
    with pytest.raises(Rejected):
        cluster[0].config.set("a/b", cyclic)
    cyclic[0] = "a"
    with pytest.raises(CyclicValue):
        cluster[0].config.set("a/b", cyclic)
    shared = as_choices("a")
    for _ in range(10):
        shared = [shared] * 100
    with pytest.raises(ValueTooLarge):
        cluster[0].config.set("a/b", shared)


def _methods(host: Any, parts: str) -> Iterator[tuple[str, Callable[..., Any]]]:
    owners = {part: attrgetter(part)(host) for part in parts.split()}
    owners["a lease"] = host.lease("unused")
    yield "lease", wraps(host.lease.__call__)(lambda **given: host.lease(**given).acquire())
    yield "query", host.query
    yield "aquery", host.aquery
    yield "propose", host.propose
    for part, owner in owners.items():
        for name, method in inspect.getmembers(type(owner), inspect.isfunction):
            if not name.startswith("_") and method.__module__.startswith("raftcluster"):
                yield f"{part}.{name}", getattr(owner, name)


def _takes_seconds(parameter: inspect.Parameter) -> bool:
    return bool({"float", "Consistency"} & set(str(parameter.annotation).split(" | ")))


def test_timedelta_is_refused_with_the_name_of_its_parameter(cluster: Cluster, host: Any) -> None:
    values = {"machine": "runs", "read": lambda tables, time: None, "mails": [], "callback": print}
    values |= {"client": "192.0.2.7", "sender": "", "recipient": "ben@example.org"}
    outcomes = {}
    for path, method in _methods(host, NODE_PARTS if host is cluster[0] else WORKER_PARTS):
        parameters = inspect.signature(method, annotation_format=Format.STRING).parameters.values()
        needed = [each for each in parameters if each.default is each.empty and each.kind is not each.VAR_KEYWORD]
        for name in [each.name for each in parameters if _takes_seconds(each)]:
            given = {each.name: values.get(each.name, "a") for each in needed} | {name: MINUTE}
            outcomes[path, name] = error_of(method, **given)
    jobs = Jobs(host)
    outcomes |= {(get.__name__, "wait"): error_of(get, wait=MINUTE) for get in (jobs.get, jobs.aget)}
    assert len(outcomes) > 100
    assert {
        case: repr(error)
        for case, error in outcomes.items()
        if not (isinstance(error, Rejected) and error.subject == case[1] and "seconds" in error.remedy)
    } == {}


def test_default_wait_of_a_lease_is_refused_only_when_it_is_used(host: Any) -> None:
    lease = host.lease("overridden", wait=MINUTE)
    assert lease.acquire(wait=SECONDS)
    lease.release()
    with pytest.raises(Rejected, match="give seconds"):
        asyncio.run(lease.aacquire())


def test_refusal_of_a_timedelta_names_the_parameter(host: Any) -> None:
    with pytest.raises(Rejected, match=r"ttl=datetime.timedelta\(seconds=60\) is invalid \(give seconds\)"):
        host.notifications.publish("info", "text", ttl=MINUTE)
