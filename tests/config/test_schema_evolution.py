"""Two releases of a program's type of settings run side by side, with both libraries, at nodes and at workers."""

import builtins
import dataclasses
import enum
import math
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Literal

import msgspec
import pydantic
import pytest

from raftcluster import Rejected
from raftcluster.config.registration import is_covered_by
from raftcluster.config.results import Schema
from raftcluster.config.rules import InvalidValue
from raftcluster.config.typed_settings import document_of
from raftcluster.testing import Cluster
from tests.support.settings_types import LIBRARIES, REQUIRED, define

pytestmark = pytest.mark.usefixtures("real_nodes")

RANGE = {"low": (int, 2), "high": (int, 8)}
Direction = enum.Enum("Direction", {"IN": "in", "OUT": "out"})


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(2, mail=False, replay=False) as running:
        yield running


@pytest.fixture(params=["node", "worker"])
def configs(request: pytest.FixtureRequest, cluster: Cluster) -> list[Any]:
    return [(cluster[number] if request.param == "node" else cluster.worker(number)).config for number in (0, 1)]


@pytest.fixture(params=LIBRARIES)
def library(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def prefix() -> str:
    return os.urandom(8).hex()


def load(config: Any, prefix: str) -> Any:
    return config.load(prefix, consistency="linearizable")


@pytest.mark.slow
def test_docstrings_and_defaults_do_not_change_the_schema(configs, library, prefix):
    def start(config, text):
        inner = define(library, {"name": (str, text)}, doc=text)
        config.register(prefix, define(library, {"helo": (str, text), "inner": (inner | None, None)}, doc=text))
        return load(config, prefix).helo

    with ThreadPoolExecutor() as threads:
        assert list(threads.map(start, configs, ["a", "b"])) == ["a", "b"]
    assert start(configs[0], "c") == "c"


@pytest.mark.slow
def test_order_of_literal_values_does_not_change_the_schema(configs, library, prefix):
    configs[0].register(prefix, define(library, {"mode": (Literal["tag", "drop"], "tag")}))
    assert configs[1].register(prefix, define(library, {"mode": (Literal["drop", "tag"], "tag")})) == 1


def test_type_change_is_detected_in_a_field_named_title(configs, library, prefix):
    old, new = configs
    old.register(prefix, define(library, {"inner": (define(library, {"title": (int, 0)}) | None, None)}))
    with pytest.raises(InvalidValue, match="raise its version"):
        new.register(prefix, define(library, {"inner": (define(library, {"title": (str, "")}) | None, None)}))


@pytest.mark.slow
@pytest.mark.parametrize("is_strict", [False, True])
def test_older_hosts_can_still_read_fields_removed_from_the_schema(configs, library, prefix, is_strict, caplog):
    old, new = configs
    first = define(library, {"legacy": (bool, False), "size": (int, 1)}, is_strict=is_strict)
    second = define(library, {"limit": (int, 1)}, is_strict=is_strict)
    old.register(prefix, first)
    old.set(f"{prefix}/legacy", True, node="mx0")
    old.set(f"{prefix}/size", 5)
    assert new.register(prefix, second, version=2) == 2
    assert f"{prefix}/size is set, but version 2" in caplog.text
    new.set(f"{prefix}/limit", 7)
    assert load(old, prefix) == first(legacy=True, size=5)
    assert old.register(prefix, first) == 2
    old.set(f"{prefix}/size", 6)
    with pytest.raises(InvalidValue, match="takes integer"):
        new.set(f"{prefix}/size", "six")
    assert old.register(prefix, second, version=2) == 2
    assert load(old, prefix) == second(limit=7)

    new.delete(f"{prefix}/size")
    new.register(prefix, second, version=3)
    with pytest.raises(InvalidValue, match="has no setting size"):
        new.set(f"{prefix}/size", 1)


def test_backward_compatible_schema_is_stored_unchanged(cluster, library, prefix):
    config = cluster[0].config
    second = define(library, {"size": (int, 1)}, doc="The limits.")
    config.register(prefix, define(library, {"size": (int, 1), "unused": (int, 1)}))
    config.register(prefix, second, version=2)
    assert (prefix, 2, document_of(second)) in config.schemas()


def test_field_that_is_renamed_by_an_alias_shares_its_key_with_the_old_release(configs, library, prefix):
    old, new = configs
    renamed = msgspec.field(default=5.0, name="score") if library == "msgspec" else pydantic.Field(5.0, alias="score")
    old.register(prefix, define(library, {"score": (float, 5.0)}))
    assert new.register(prefix, define(library, {"threshold": (float, renamed)})) == 1
    old.set(f"{prefix}/score", 8.0)
    assert load(old, prefix).score == load(new, prefix).threshold == 8.0


type Ports = dict[int, str]


@dataclasses.dataclass(frozen=True)
class Relay:
    host: str = "localhost"
    ports: Ports = dataclasses.field(default_factory=dict)


def test_dataclass_with_an_alias_is_a_type_of_settings(configs, prefix):
    typed, other = configs
    typed.register(prefix, Relay)
    other.set(f"{prefix}/ports", getattr(builtins, "frozendict", dict)({"25": "smtp"}))
    assert load(typed, prefix) == Relay(ports={25: "smtp"})
    with pytest.raises(InvalidValue, match="not the key 'smtp'"):
        other.set(f"{prefix}/ports", {"smtp": "25"})


def test_changing_the_type_of_a_field_requires_renaming_it(configs, library, prefix):
    old, new = configs
    old.register(prefix, define(library, {"size": (int, 1)}))
    old.set(f"{prefix}/size", 5)
    with pytest.raises(InvalidValue, match="give the field a new name"):
        new.register(prefix, define(library, {"size": (str, "1k")}), version=2)
    new.register(prefix, define(library, {"size_text": (str, "1k")}), version=2)
    new.set(f"{prefix}/size_text", "5k")
    assert load(old, prefix).size == 5
    assert load(new, prefix).size_text == "5k"


@pytest.mark.slow
@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize(
    ("field", "stored", "loaded"),
    [
        ((set[str], set()), ["a", "b", "a"], {"a", "b"}),
        ((frozenset[str] | None, frozenset("xy")), ["a"], {"a"}),
        ((tuple[int, ...], (25, 587)), [25], (25,)),
        ((float, math.inf), 1.5, 1.5),
    ],
)
def test_set_tuple_and_float_fields_round_trip(configs, library, prefix, is_strict, field, stored, loaded, caplog):
    for config in configs:
        config.register(prefix, define(library, {"field": field}, is_strict=is_strict))
    assert load(configs[1], prefix).field == field[1]
    configs[0].set(f"{prefix}/field", stored)
    assert load(configs[1], prefix).field == loaded


def test_secrets_do_not_leak_into_schemas_or_errors(configs, prefix, caplog):
    config = configs[0]
    config.register(prefix, define("pydantic", {**RANGE, "key": (pydantic.SecretStr, "sesame")}))
    config.set(f"{prefix}/key", "sesame2")
    assert load(config, prefix).key.get_secret_value() == "sesame2"
    with pytest.raises(InvalidValue) as refusal:
        config.set(f"{prefix}/low", 9)
    assert "sesame" not in f"{refusal.value} {config.schemas()}"


def test_change_that_conflicts_with_a_node_override_is_rejected(configs, library, prefix):
    here, there = configs
    for config in configs:
        config.register(prefix, define(library, RANGE))
    there.set(f"{prefix}/high", 4, node="mx1")
    with pytest.raises(InvalidValue, match="low is above high, with the overrides of mx1"):
        here.set(f"{prefix}/low", 5)
    assert load(there, prefix).low == 2
    here.transact([], [("set", f"{prefix}/low", 5), ("delete", f"nodes/mx1/{prefix}/high")])
    assert load(there, prefix).low == 5


def test_override_cannot_be_deleted_if_the_config_would_become_invalid(configs, library, prefix):
    config = configs[0]
    config.register(prefix, define(library, RANGE))
    config.set(f"{prefix}/high", 4)
    config.set(f"{prefix}/high", 7, node="mx1")
    config.set(f"{prefix}/low", 6, node="mx1")
    with pytest.raises(InvalidValue, match="low is above high"):
        config.delete(f"{prefix}/high", node="mx1")


def test_invalid_overrides_for_one_host_do_not_block_cluster_wide_changes(configs, library, prefix):
    config = configs[0]
    config.set(f"{prefix}/high", 1, node="retired")
    config.register(prefix, define(library, RANGE))
    config.set(f"{prefix}/low", 3)
    assert load(config, prefix).low == 3


def test_config_change_succeeds_despite_a_conflicting_override_for_a_nonmember(configs, library, prefix, caplog):
    config = configs[0]
    config.register(prefix, define(library, RANGE))
    config.set(f"{prefix}/high", 4, node="retired")
    config.set(f"{prefix}/low", 5)
    assert load(config, prefix).low == 5
    assert "with the overrides of retired, which is not a member" in caplog.text


def test_settings_for_a_node_outside_the_cluster_can_be_deleted_in_any_order(configs, library, prefix):
    config = configs[0]
    config.register(prefix, define(library, RANGE))
    config.set(f"{prefix}/high", 20, node="retired")
    config.set(f"{prefix}/low", 10, node="retired")
    with pytest.raises(InvalidValue, match="low is above high"):
        config.set(f"{prefix}/low", 21, node="retired")
    config.delete(f"{prefix}/high", node="retired")
    config.delete(f"{prefix}/low", node="retired")


def version_in_force(cluster: Cluster, prefix: str) -> int:
    return next(each.version for each in cluster[0].config.schemas(consistency="linearizable") if each.prefix == prefix)


@pytest.mark.slow
def test_schema_upgrade_can_be_rolled_back_and_repeated(cluster, configs, library, prefix):
    old, new = configs
    first = define(library, {"banner": (str, ""), "mode": (Literal["on", "off", "log"], "on")})
    second = define(library, {"mode": (Literal["on", "off"], "on"), "limit": (int, 1)})
    old.register(prefix, first)
    new.register(prefix, second, version=2)
    new.set(f"{prefix}/limit", 5)
    assert old.register(prefix, first) == 2

    assert new.unregister(prefix) == 2
    assert new.unregister(prefix) == 0
    assert version_in_force(cluster, prefix) == 0
    with pytest.raises(InvalidValue, match="takes integer"):
        cluster[1].config.set(f"{prefix}/limit", "five")
    assert old.register(prefix, first) == 1
    assert new.register(prefix, first) == 1
    assert version_in_force(cluster, prefix) == 1
    old.transact([], [("set", f"{prefix}/banner", "hello"), ("set", f"{prefix}/mode", "log")])
    assert load(new, prefix) == first(banner="hello", mode="log")
    with pytest.raises(InvalidValue, match="raise its version"):
        new.register(prefix, second)

    old.delete(f"{prefix}/mode")
    assert new.register(prefix, second, version=2) == 2
    assert old.register(prefix, first) == 2
    assert load(new, prefix).limit == 5
    assert new.register(prefix, second, version=10) == 10


def test_schema_downgrade_succeeds_after_deleting_an_incompatible_value(configs, library, prefix):
    config = configs[0]
    first = define(library, {"size": (int, 1)})
    config.register(prefix, first)
    config.register(prefix, define(library, {"size": (str, REQUIRED)}), version=2)
    config.set(f"{prefix}/size", "5k")
    operator = configs[1]
    operator.unregister(prefix)
    with pytest.raises(InvalidValue, match="correct or delete the value"):
        config.register(prefix, first)
    operator.delete(f"{prefix}/size")
    assert config.register(prefix, first) == 1


def test_unregistering_an_unknown_prefix_is_rejected(configs, prefix):
    with pytest.raises(Rejected, match="no type is registered"):
        configs[0].unregister(prefix)


def test_value_of_a_required_field_cannot_be_deleted(cluster, library, prefix):
    program = cluster.worker(0).config
    operator = cluster[0].config
    key = f"{prefix}/domain"
    program.register(prefix, define(library, {"domain": (str, REQUIRED)}))
    before = operator.set(key, "a.example", node="mx0")
    operator.set(key, "c.example", node="retired")
    operator.delete(key, node="retired")
    with pytest.raises(InvalidValue, match="has no default"):
        operator.delete(key, node="mx0")
    operator.transact([], [("set", key, "b.example"), ("delete", f"nodes/mx0/{key}")])
    with pytest.raises(InvalidValue, match="has no default"):
        operator.delete(key)
    with pytest.raises(InvalidValue, match="has no default"):
        operator.rollback(before, prefix)
    assert load(program, prefix).domain == "b.example"


@pytest.mark.slow
@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize(
    ("keys", "stored", "loaded", "wrong"),
    [
        (int, "550", 550, "5xx"),
        (int, "-9999999999999999999", -9999999999999999999, "0x7"),
        (Literal["a.b", "c"], "a.b", "a.b", "a-b"),
        (Direction, "in", Direction.IN, "in\n"),
    ],
)
def test_dict_keys_are_validated(cluster, library, prefix, is_strict, keys, stored, loaded, wrong, caplog):
    program = cluster.worker(0).config
    operator = cluster[0].config
    program.register(prefix, define(library, {"texts": (dict[keys, str], {})}, is_strict=is_strict))
    operator.set(f"{prefix}/texts", {stored: "text"})
    with pytest.raises(InvalidValue, match="not the key"):
        operator.set(f"{prefix}/texts", {wrong: "text"})
    assert load(program, prefix).texts == {loaded: "text"}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"type": "object"}, {"type": "object", "additionalProperties": True}),
        ({"type": "string", "pattern": r"^(?!^[-+.]*$)[+-]?0*\d*\.?\d*$"}, {"type": "string"}),
        ({"prefixItems": [{"default": 0}], "minItems": 1}, {"prefixItems": [{"default": 0}], "minItems": 0}),
        ({"anyOf": [{"minimum": 1.0}, {"minimum": 1.5}]}, {"anyOf": [{"minimum": 1.5}, {"minimum": 1}]}),
        ({"const": "a", "enum": ["a"], "type": "string"}, {"const": "a"}),
    ],
)
def test_equivalent_json_schemas_are_treated_as_equal(before, after):
    assert is_covered_by(Schema("p", 1, {"properties": {"a": before}}), {"properties": {"a": after}}, 1)
    assert is_covered_by(Schema("p", 1, {"properties": {"a": after}}), {"properties": {"a": before}}, 1)


def test_schema_can_be_relaxed_without_a_version_bump(cluster, library, prefix):
    config = cluster[0].config
    config.set(f"{prefix}/relay", "mx")
    config.register(prefix, define(library, {"relay": (str, REQUIRED), "routes": (dict[int, str], {})}))
    config.register(prefix, define(library, {"relay": (str, "localhost"), "routes": (dict[str, str], {})}))
    config.delete(f"{prefix}/relay")
    config.set(f"{prefix}/routes", {"smtp": "mx"})
    assert config.load(prefix).routes == {"smtp": "mx"}


class Colour(enum.StrEnum):
    RED = "red"

    @classmethod
    def _missing_(cls, value):
        return cls.RED


class Lenient(pydantic.BaseModel):
    relay: str
    ports: dict[int, str] = {}
    colours: dict[Colour, int] = {}

    @pydantic.model_validator(mode="before")
    @classmethod
    def fill_in(cls, values):
        return {"relay": "localhost", **values}


def test_node_validation_is_no_stricter_than_worker_validation(cluster, prefix):
    config = cluster.worker(0).config
    config.register(prefix, Lenient)
    config.set(f"{prefix}/relay", "mx")
    config.delete(f"{prefix}/relay")
    config.set(f"{prefix}/ports", {"007": "a", str(2**64 - 1): "b"})
    config.set(f"{prefix}/colours", {"Red": 1})
    assert config.load(prefix).ports == {7: "a", 2**64 - 1: "b"}
