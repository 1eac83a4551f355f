"""Sets of regular expressions: they match what RE2 matches one by one, and their cost follows the size of a change."""

import random
from typing import Any

import pytest

from raftcluster.mail.greylist.lists import expressions
from raftcluster.mail.greylist.lists.expressions import ExpressionSet, find_problem, is_match
from raftcluster.mail.greylist.lists.literals import required_literals
from tests.support.helpers import SEED

pytestmark = pytest.mark.slow

PIECES = [
    *(("mail", "mail"), ("Kiss", "\u212ais\u017f"), ("x41y", "x41y"), (r"\.org", ".org"), (r"\-", "-"), (".", "z")),
    *((r"\d", "7"), (r"\x41", "a"), (r"\x{41}", "a"), (r"\101", "a"), (r"\pL", "q"), (r"\p{Latin}", "q")),
    *(("[]mail]", "]"), ("[^]mail]", "z"), ("[[:alpha:]mail]", "z"), (r"[\]|(]", "("), ("[+-[:word:]", "+")),
    *(("(", ""), (")", ""), ("(?:", ""), ("(?i)", ""), ("|", ""), (r"\(", "("), (r"\Q", ""), (r"\E", ""), ("{", "{")),
    *(("?", ""), ("*", ""), ("+", ""), ("{0}", ""), ("{0,1000}", ""), ("{0001}", ""), ("^", ""), ("$", "")),
    *((r"\\", "\\"), ("]", "]")),
]  # fmt: skip
"""Pieces of expressions, each with a text that it may match."""


def firms(numbers: range) -> set[str]:
    return {rf"/^mail\d+\.firm{number}\.(com|net)$/" for number in numbers}


def test_literals_extracted_from_a_regex_appear_in_every_match() -> None:
    draw = random.Random(SEED)
    tried = 0
    for _ in range(4_000):
        pieces = draw.choices(PIECES, weights=[8] * 4 + [1] * (len(PIECES) - 4), k=draw.randint(2, 6))
        pattern = f"/{''.join(piece for piece, _ in pieces)}/"
        if not (literals := required_literals(pattern)) or find_problem(pattern):
            continue
        for _ in range(4):
            text = "".join(draw.choice([text, text, text, text[:-1], ""]) for _, text in pieces)
            if is_match(pattern, text):
                tried += 1
                assert all(each in text.casefold() for each in literals), (pattern, text)
    assert tried > 1_000


def test_regex_set_stays_correct_after_incremental_updates(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expressions, "_AUTOMATON_STEPS", 4 * expressions._LEAST_STEPS)
    draw = random.Random(SEED)
    pool = sorted(firms(range(20)) | {f"/m{number}\\./" for number in range(20)} | {"/(/"})
    texts = [f"mail1.firm{number}.net" for number in range(20)]
    matches = {text: {each for each in pool if is_match(each, text)} for text in texts}
    wanted: set[str] = set()
    compiled = None
    for _ in range(60):
        wanted ^= set(draw.sample(pool, draw.choice([1, 1, 15])))
        compiled = ExpressionSet.of(wanted, compiled)
        assert len(compiled.automata) <= len(wanted) // 2 + 2
        for text in texts:
            assert wanted.intersection(compiled.matching(text)) == wanted & matches[text]


def test_updating_a_regex_set_compiles_only_new_patterns(monkeypatch: pytest.MonkeyPatch) -> None:
    patterns = firms(range(3_000))
    first = ExpressionSet.of(patterns)
    assert len(first.automata) == 3
    assert ExpressionSet.of(patterns - firms(range(5)), first).automata == first.automata
    second = ExpressionSet.of(patterns | {"/^new-firm/"}, first)
    assert [len(each.patterns) for each in second.automata if each not in first.automata] == [1]

    runs: list[bytes] = []

    def counted(automaton: Any) -> Any:
        return automaton._replace(match=lambda text: runs.append(text) or automaton.match(text))

    second.automata = list(map(counted, second.automata))
    assert second.matching("mail1.firm77.com") == [*firms(range(77, 78))]
    assert second.matching("mail1.firm77x.com") == []
    assert runs == [b"mail1.firm77.com"]


def test_regex_set_is_split_when_it_exceeds_the_automaton_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(expressions, "_AUTOMATON_STEPS", 10**9)
    compiled = ExpressionSet.of({f"/^a{number}-.{{0,100}}b/" for number in range(400)})
    assert len(compiled.automata) > 1
    assert compiled.matching("a399-xb") == ["/^a399-.{0,100}b/"]
