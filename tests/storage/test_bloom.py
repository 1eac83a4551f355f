"""Bloom filters: no false negatives, few false positives."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.storage.lookup import BloomFilter
from tests.support.helpers import SEED

KEYS = 10_000


@pytest.mark.slow
@given(keys=st.lists(st.binary(max_size=20)), room=st.integers(1, 100), bits=st.integers(1, 40))
def test_bloom_filter_has_no_false_negatives(keys: list[bytes], room: int, bits: int) -> None:
    found = BloomFilter(room, bits)
    found.add(keys)
    assert all(found.may_have(key) for key in keys)
    left = found.left
    assert room - len(keys) <= left <= room - bool(keys)
    found.add(keys)
    assert found.left == left, "a changed row takes no more room"


def test_bloom_filter_false_positive_rate_is_below_one_percent() -> None:
    rng = random.Random(SEED)
    found = BloomFilter(KEYS, 16)
    found.add(rng.randbytes(16) for _ in range(KEYS))
    assert sum(found.may_have(rng.randbytes(16)) for _ in range(KEYS)) < KEYS / 100
