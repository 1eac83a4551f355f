"""Decoding gives the same text, or the same error, however the bytes are split into blocks."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import Rejected
from raftcluster.internal.text_files import decode, to_text

lines = st.lists(st.text("aü€ł😀\u010a\u2028", min_size=1, max_size=4), min_size=1, max_size=5)
line_ends = st.sampled_from(["\n", "\r\n", "\r"])
encodings = st.sampled_from([("", "utf-8"), ("\ufeff", "utf-8"), ("\ufeff", "utf-16-le"), ("\ufeff", "utf-16-be")])
sizes = st.integers(1, 9)


def split(content: bytes, size: int) -> list[bytes]:
    return [content[at : at + size] for at in range(0, len(content), size)]


@given(lines, line_ends, encodings, sizes)
def test_valid_file_gives_its_text(lines: list[str], end: str, form: tuple[str, str], size: int) -> None:
    mark, encoding = form
    saved = end.join([*lines, ""])
    blocks = split((mark + saved).encode(encoding), size)
    assert "".join(decode(blocks, "file")) == "\n".join([*lines, ""])
    assert "".join(decode(blocks, "file", is_verbatim=True)) == saved


@given(st.lists(lines, min_size=2, max_size=3), line_ends, st.sampled_from(["utf-8", "utf-16-le", "utf-16-be"]), sizes)
def test_concatenated_files_lose_all_marks(files: list[list[str]], end: str, encoding: str, size: int) -> None:
    content = b"".join(("\ufeff" + end.join([*each, ""])).encode(encoding) for each in files)
    assert "".join(decode(split(content, size), "file")) == "".join(f"{line}\n" for each in files for line in each)


@given(lines, line_ends, st.sampled_from(["\0", "\ud800", "\udc00"]), st.text("a\n", max_size=2), encodings, sizes)
def test_error_names_the_first_invalid_line(
    lines: list[str], end: str, fault: str, rest: str, form: tuple[str, str], size: int
) -> None:
    mark, encoding = form
    content = (mark + end.join([*lines, fault]) + rest).encode(encoding, "surrogatepass")
    with pytest.raises(Rejected, match=f"^file, line {len(lines) + 1}: .*save it as UTF-8"):
        list(decode(split(content, size), "file"))


@pytest.mark.parametrize("encoding", ["utf-16-le", "utf-16-be", "utf-32", "utf-32-be", "cp1250", "cp1252"])
def test_other_encodings_are_rejected(encoding: str) -> None:
    with pytest.raises(Rejected, match="line 1"):
        to_text("für\n".encode(encoding), "file")


@given(st.binary().map(lambda raw: b"a" + raw), sizes)
def test_surrogateescape_keeps_every_byte(content: bytes, size: int) -> None:
    text = "".join(decode(split(content, size), "file", "surrogateescape", is_verbatim=True))
    assert text.encode(errors="surrogateescape") == content
