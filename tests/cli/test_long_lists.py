"""Long listings are streamed, so they need not fit in memory."""

import json
import math
from collections.abc import Callable, Iterator
from itertools import chain, product

import pytest

from raftcluster import NotRunning
from raftcluster.cli import listing, output

PAGE_SIZES = [[], [0], [1], [0, 2, 0, 1], [300] * 6]
PRINTERS = {
    "table": lambda pages: listing.as_table(["sender", "last_ms"], pages),
    "lines": listing.as_json_lines,
    "array": listing.as_json_array,
}


def make_pages(sizes: list[int]) -> list[list[dict[str, object]]]:
    numbers = iter(range(sum(sizes)))
    return [[{"sender": f"é{next(numbers)}@", "last_ms": 0} for _ in range(size)] for size in sizes]


@pytest.mark.parametrize("printer", PRINTERS.values(), ids=PRINTERS)
def test_rows_are_printed_while_pages_are_fetched(
    printer: Callable[..., None], capsys: pytest.CaptureFixture[str]
) -> None:
    printed = 0

    def pages() -> Iterator[listing.Page]:
        nonlocal printed
        for number, page in enumerate(make_pages([300] * 8)):
            printed += capsys.readouterr().out.count("@")
            assert number * 300 - printed <= output.STYLED_ROWS
            yield page

    printer(pages())
    assert printed + capsys.readouterr().out.count("@") == 2_400


def test_slow_search_does_not_hold_back_its_first_rows(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(listing, "GATHER_SECONDS", 0)

    def pages() -> Iterator[listing.Page]:
        yield []
        yield [{"sender": "ann"}]
        assert capsys.readouterr().out == "sender\nann\n"
        yield [{"sender": "bob"}]

    listing.as_table(["sender"], pages())
    assert capsys.readouterr().out == "bob\n"


@pytest.mark.parametrize("sizes", PAGE_SIZES)
def test_output_does_not_depend_on_the_pages(sizes: list[int], capsys: pytest.CaptureFixture[str]) -> None:
    pages = make_pages(sizes)
    rows = list(chain(*pages))
    listing.as_json_array(pages)
    assert capsys.readouterr().out == json.dumps(rows) + "\n"
    listing.as_json_object({row["sender"]: row for row in page} for page in pages)
    assert capsys.readouterr().out == json.dumps({row["sender"]: row for row in rows}) + "\n"
    listing.as_json_lines(pages)
    assert capsys.readouterr().out == "".join(json.dumps(row) + "\n" for row in rows)
    PRINTERS["table"](pages)
    cells = [line.split() for line in capsys.readouterr().out.splitlines()]
    assert cells == [["sender", "last"], *([row["sender"], "-"] for row in rows)]


@pytest.mark.parametrize("printer", PRINTERS.values(), ids=PRINTERS)
def test_interrupted_listing_leaves_the_error_a_line_of_its_own(
    printer: Callable[..., None], capsys: pytest.CaptureFixture[str]
) -> None:
    def pages() -> Iterator[listing.Page]:
        yield from make_pages([output.STYLED_ROWS + 1])
        raise NotRunning("the node has stopped")

    with pytest.raises(NotRunning):
        printer(pages())
    assert capsys.readouterr().out.endswith("\n")


@pytest.mark.parametrize(("limit", "fetched"), [(1, 1), (3, 1), (4, 2), (100, 3), (None, 3)])
def test_limit_fetches_no_needless_page(limit: int | None, fetched: int) -> None:
    pages = make_pages([3, 3, 3])
    source = iter(pages)
    assert list(chain(*listing.limited(source, limit))) == list(chain(*pages))[:limit]
    assert len(list(source)) == 3 - fetched


def test_short_json_listing_that_fails_prints_nothing(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(listing, "GATHER_SECONDS", math.inf)

    def pages() -> Iterator[listing.Page]:
        yield from make_pages([output.STYLED_ROWS])
        raise NotRunning("the node has stopped")

    with pytest.raises(NotRunning):
        listing.as_json_array(pages())
    assert capsys.readouterr().out == ""


def test_late_remark_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    first = [{"name": "a", "warning": ""}] * (output.STYLED_ROWS + 1)
    listing.as_table(["name"], [first, [{"name": "b", "warning": "take care"}]], remark="warning")
    lines = capsys.readouterr().out.splitlines()
    assert (lines[0], lines[-1]) == ("name", "b     take care")


def test_column_is_escaped_like_each_of_its_cells() -> None:
    texts = ["".join(each) for length in range(4) for each in product("a \x1b", repeat=length)]
    for cells in product(texts, repeat=2):
        assert list(output.separable(cells)) == [output.column(cell) for cell in cells]
