"""Frames round-trip however the stream is split, and invalid ones are rejected before they use up resources."""

import struct
import tracemalloc
from functools import partial
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import codec
from raftcluster.errors import FrameError
from raftcluster.internal import limits
from raftcluster.transport import frames
from raftcluster.transport.frames import Decoder
from tests.support.allocations import peak_allocation
from tests.support.frame_decoder import feed
from tests.support.helpers import cpu_seconds

VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**64 - 1)
    | st.binary(max_size=50)
    | st.text(max_size=20)
    | st.floats(allow_nan=False, allow_infinity=False),
    lambda inner: st.lists(inner, max_size=5) | st.dictionaries(st.text(max_size=5), inner, max_size=5),
    max_leaves=20,
)


def decoded(decoder: Decoder, data: bytes, piece: int = 1 << 30) -> list[Any]:
    values: list[Any] = []
    for begin in range(0, len(data), piece):
        feed(decoder, data[begin : begin + piece])
        values.extend(decoder.values())
    return values


def member_decoder() -> Decoder:
    decoder = Decoder()
    decoder.lift_limits()
    return decoder


@pytest.mark.slow
@given(st.lists(VALUES, max_size=8), st.integers(1, 200))
def test_values_round_trip_with_any_read_size(values: list[Any], piece: int) -> None:
    stream = b"".join(map(frames.encode, values))
    decoder = member_decoder()
    assert decoded(decoder, stream, piece) == values
    assert not decoder.unfinished


def test_mixed_large_and_small_frames_round_trip() -> None:
    values = [
        {"n": n, "body": bytes(size)} for n, size in enumerate([0, 1, 10_000, 3_900_000, 5, 500_000, 31, 4_000_000])
    ]
    stream = b"".join(map(frames.encode, values * 2))
    assert decoded(member_decoder(), stream, 16_384) == values * 2
    assert decoded(member_decoder(), stream, 262_144) == values * 2


def test_partial_frame_is_buffered_until_it_is_complete() -> None:
    frame = frames.encode({"body": bytes(1000)})
    for cut in (1, 3, 4, 5, len(frame) - 1):
        decoder = Decoder()
        assert decoded(decoder, frame[:cut]) == []
        assert decoder.unfinished
        assert decoded(decoder, frame[cut:]) == [{"body": bytes(1000)}]
        assert not decoder.unfinished


@pytest.mark.parametrize("length", [limits.HELLO_BYTES + 1, limits.FRAME_BYTES, 2**31, 2**32 - 1])
def test_oversized_frame_is_rejected_before_its_body_arrives(length: int) -> None:
    decoder = Decoder()
    feed(decoder, struct.pack(">I", length))
    with pytest.raises(FrameError, match=str(length)):
        list(decoder.values())


def test_frames_from_members_are_accepted_up_to_the_size_limit() -> None:
    decoder = member_decoder()
    feed(decoder, struct.pack(">I", limits.FRAME_BYTES))
    assert list(decoder.values()) == []
    decoder = member_decoder()
    feed(decoder, struct.pack(">I", limits.FRAME_BYTES + 1))
    with pytest.raises(FrameError):
        list(decoder.values())


def test_encoder_rejects_an_oversized_frame() -> None:
    with pytest.raises(FrameError):
        frames.encode(bytes(limits.FRAME_BYTES))
    assert len(frames.encode(bytes(limits.FRAME_BYTES - 5))) == limits.FRAME_BYTES + 4


def nested(depth: int) -> Any:
    value: Any = 1
    for _ in range(depth):
        value = [value]
    return value


@pytest.mark.parametrize(
    "value",
    [nested(limits.NESTING + 1), nested(500), float("nan"), {"a": [float("inf")]}, {"a": {"b": -float("inf")}}],
    ids=["nested", "nested deeply", "nan", "infinity", "minus infinity"],
)
def test_deep_nesting_and_non_finite_floats_are_rejected(value: Any) -> None:
    decoder = member_decoder()
    feed(decoder, frames.encode(value))
    with pytest.raises(FrameError):
        list(decoder.values())
    assert decoded(member_decoder(), frames.encode(nested(limits.NESTING))) == [nested(limits.NESTING)]


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xc1",
        b"\xc0\xc0",
        b"\x91",
        b"\xa1\xff",
        b"\xd4\x05x",
        b"\xd6\xff\x00\x00\x00\x00",
        b"\xdd\xff\xff\xff\xff",
        b"\xdf\xff\xff\xff\xff",
        b"\xc6\xff\xff\xff\xff",
        b"\x81\x90\xc0",
        b"\x91" * 2000 + b"\xc0",
    ],
    ids=[
        "empty",
        "reserved",
        "two",
        "torn",
        "not utf-8",
        "extension",
        "timestamp",
        "list",
        "map",
        "bytes",
        "list as key",
        "deep",
    ],
)
@pytest.mark.parametrize("decoder", [Decoder, member_decoder], ids=["stranger", "member"])
def test_malformed_frame_bodies_are_rejected(body: bytes, decoder: Any) -> None:
    one: Decoder = decoder()
    feed(one, struct.pack(">I", len(body)) + body)
    with pytest.raises(FrameError):
        list(one.values())


@given(st.binary(max_size=300))
def test_arbitrary_bytes_decode_or_raise_frame_error(data: bytes) -> None:
    decoder = Decoder()
    try:
        decoded(decoder, data, 7)
    except FrameError:
        pass


def test_forged_list_length_does_not_cause_a_large_allocation() -> None:
    """Lists in lists, each claiming 16,368 items, cost the decoder's caller 16 KiB and an unbounded one 130 MB."""
    body = (b"\xdd\x00\x00\x3f\xf0" * 1000).ljust(limits.HELLO_BYTES, b"\xc0")
    decoder = Decoder()
    feed(decoder, struct.pack(">I", len(body)) + body)
    tracemalloc.start()
    try:
        with pytest.raises(FrameError):
            list(decoder.values())
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 1 * limits.MIB


def test_decoder_buffer_stays_bounded() -> None:
    decoder = member_decoder()
    frame = frames.encode(bytes(limits.FRAME_BYTES - 5))
    for _ in range(3):
        assert decoded(decoder, frame, 16_384) == [bytes(limits.FRAME_BYTES - 5)]
    assert len(decoder._buffer) <= 4 * limits.FRAME_BYTES
    decoder.trim()
    assert len(decoder._buffer) <= 64 * limits.KIB
    assert decoded(decoder, frames.encode({"n": 1})) == [{"n": 1}]
    small = Decoder()
    for _ in range(1000):
        decoded(small, frames.encode({"n": 1}))
    assert len(small._buffer) <= 64 * limits.KIB


def test_decoding_time_is_not_quadratic_in_the_number_of_reads() -> None:
    """Copying the whole buffer for each of the 977 pieces would allocate 500 times the frame's bytes."""
    frame = frames.encode(bytes(4_000_000))
    decoder = member_decoder()
    pieces = [frame[begin : begin + 4_096] for begin in range(0, len(frame), 4_096)]
    allocated = sum(peak_allocation(partial(decoded, decoder, piece)) for piece in pieces)
    assert not decoder.unfinished
    assert len(frame) < allocated < 10 * len(frame)


@pytest.mark.nightly
def test_frame_in_many_pieces_takes_about_as_long_to_decode_as_in_few() -> None:
    frame = frames.encode(bytes(4_000_000))

    def seconds(piece: int) -> float:
        return cpu_seconds(lambda: decoded(member_decoder(), frame, piece))

    assert seconds(4_096) < 10 * max(seconds(limits.MIB), 0.005)


@pytest.mark.slow
def test_ten_thousand_small_frames_decode_quickly() -> None:
    stream = frames.encode({"type": "append", "term": 5, "commit": 7}) * 10_000
    assert len(decoded(member_decoder(), stream, 65_536)) == 10_000
    decoder = member_decoder()
    feed(decoder, stream)
    allocated = peak_allocation(lambda: sum(1 for _ in decoder.values()))
    assert allocated < len(stream) / 2, "the rest of the buffer is not copied after each frame"


@pytest.mark.nightly
def test_ten_thousand_small_frames_decode_within_two_seconds() -> None:
    stream = frames.encode({"type": "append", "term": 5, "commit": 7}) * 10_000
    assert cpu_seconds(lambda: decoded(member_decoder(), stream, 65_536)) < 2.0


def test_codec_enforces_an_optional_item_limit() -> None:
    packed = codec.pack(list(range(100)))
    assert codec.unpack(packed, items=100) == list(range(100))
    with pytest.raises(FrameError):
        codec.unpack(packed, items=99)
