"""Long listings are streamed, so they need not fit in memory."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftcluster.cli import greylist
from raftcluster.cli.main import main


@pytest.mark.parametrize("pages", [0, 1, 6])
def test_greylist_triplet_output_is_streamed(
    pages: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    lines: list[str] = []

    def show(after: str, **_: Any) -> dict[str, Any]:
        lines.extend(capsys.readouterr().out.splitlines())
        page = int(after or 0)
        assert page * 300 - len(lines) <= 1_000
        rows = [{"sender": f"s{page * 300 + number}", "last_ms": 0} for number in range(300 if pages else 0)]
        return {"records": rows, "next": str(page + 1) if page + 1 < pages else ""}

    node = SimpleNamespace(greylist=SimpleNamespace(records=SimpleNamespace(show=show)))
    monkeypatch.setattr(greylist, "control", lambda: node)
    main(["greylist", "list"], standalone_mode=False)
    lines.extend(capsys.readouterr().out.splitlines())
    assert [line.split()[1] for line in lines] == ["sender", *(f"s{number}" for number in range(pages * 300))]
