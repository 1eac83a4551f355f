"""Truncation of text to a size in bytes."""

from hypothesis import given
from hypothesis import strategies as st

from raftcluster.internal.utf8 import truncate


@given(st.text(st.characters() | st.characters(categories=["Cs"]), max_size=12), st.integers(0, 40))
def test_result_is_the_longest_prefix_that_fits(text: str, size: int) -> None:
    escaped = text.encode("utf-8", "backslashreplace").decode()
    prefixes = [escaped[:end] for end in range(len(escaped) + 1)]
    assert truncate(text, size) == max((each for each in prefixes if len(each.encode()) <= size), key=len)
