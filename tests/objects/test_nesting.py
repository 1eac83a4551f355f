"""Nested commands: the cost of rolling them back, and the handling of unbounded recursion."""

from contextlib import suppress

import pytest

from raftcluster import Rejected
from raftcluster.objects import Replicated, Table, command, read
from tests.objects.hosts import handle


class Tree(Replicated, name="tree"):
    rows = Table(int, key=int)

    @command
    def walk(self, depth: int, caught_at: int) -> None:
        self.rows[depth] = 1
        if depth == 0:
            raise Rejected("this is the bottom")
        try:
            self.walk(depth - 1, caught_at)
        except Rejected:
            if depth != caught_at:
                raise

    @command
    def recurse_and_catch(self, depth: int) -> int:
        """Call itself twice without an end, and return the depth at which that has failed."""
        self.rows[depth] = 1
        reached = depth
        for _ in range(2):
            with suppress(Exception):
                reached = self.recurse_and_catch(depth + 1)
        return reached

    @read
    def measure_depth(self, depth: int) -> int:
        try:
            return self.measure_depth(depth + 1)
        except RecursionError:
            return depth


def with_deeper_stack(frames, work):
    """Call `work` with this many extra frames on the stack."""
    return with_deeper_stack(frames - 1, work) if frames else work()


def test_nested_rollback_undoes_each_write_once():
    tree, host = handle(Tree)
    before = host.tables["tree"].writes
    with pytest.raises(Rejected, match="bottom"):
        tree.walk(14, caught_at=-1)
    made = 2 * 15  # Each level writes its row and the number of rows.
    assert host.tables["tree"].writes - before <= 2 * made


def test_caught_error_rolls_back_only_the_inner_calls():
    tree, _ = handle(Tree)
    tree.walk(100, 98)
    assert list(tree.rows) == [98, 99, 100]
    assert len(tree.rows) == 3


@pytest.mark.slow
@pytest.mark.parametrize("frames", [0, 1, 2, 3, 101])
def test_command_that_catches_a_recursion_error_is_deterministic(frames):
    tree, _ = handle(Tree)
    assert with_deeper_stack(frames, lambda: tree.recurse_and_catch(0)) == 1
    assert list(tree.rows) == [0, 1]
    assert with_deeper_stack(frames, lambda: tree.measure_depth(0)) == 1
