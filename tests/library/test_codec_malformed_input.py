"""The codec rejects malformed input, and allocates nothing for containers that declare more items than they have."""

import pytest

from raftcluster.codec import pack, unpack
from raftcluster.consensus.operations import decode_operation
from raftcluster.errors import FrameError
from tests.support.allocations import peak_allocation


@pytest.mark.parametrize("marker", [b"\xdd", b"\xdf"])
def test_forged_array_and_map_lengths_are_rejected_quickly(marker: bytes) -> None:
    size = 10_000
    claim = marker + (size if marker == b"\xdd" else size // 2).to_bytes(4, "big")
    data = claim * 1_000 + b"\xc0" * (size - 5_000)

    def refuse() -> None:
        with pytest.raises(FrameError):
            unpack(data)
        assert decode_operation(data) is None

    assert peak_allocation(refuse) < 10 * size, "allocating the declared containers is what takes the time"


def test_unpack_accepts_complete_data_and_rejects_truncated_or_trailing_bytes() -> None:
    value = [list(range(1_000)), {str(n): [n, b"x" * n] for n in range(300)}, "text" * 500]
    assert unpack(pack(value)) == value
    for data in (pack(value)[:-1], pack(value) + b"\x00"):
        with pytest.raises(FrameError):
            unpack(data)


@pytest.mark.parametrize(
    "data",
    [b"\x01" + b"a secret" * 1_000, b"\xa9a secret\xff", b"\xda\xff\xffa secret"],
    ids=["left over", "no text", "torn"],
)
def test_decode_error_does_not_leak_the_payload(data: bytes) -> None:
    """Errors about data from peers are logged, so they must not contain that data."""
    with pytest.raises(FrameError) as caught:
        unpack(data)
    assert "secret" not in str(caught.value)
    assert len(str(caught.value)) < 200


def test_failed_pack_does_not_corrupt_later_output() -> None:
    with pytest.raises(TypeError):
        pack(["begun", object()])
    assert [pack(1), pack(2)] == [b"\x01", b"\x02"]
