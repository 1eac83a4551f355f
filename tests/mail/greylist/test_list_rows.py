"""Lists exported from spreadsheets. Each row is either parsed as intended or reported."""

import csv
import io

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftcluster.mail.greylist.lists.file_syntax import parse

PATTERNS = ["news.example", "192.0.2.0/24", "2001:db8::/32", r"/^dyn[0-9]+\.example$/", r"/^mx[0-9]{1,3}\.example$/"]
MEANINGS = {
    "allow": ["OK", "allow", "Whitelist", "permit", "allowed"],
    "greylist": ["greylist", "Graylist", "greylisting", "greylist always", "check_policy_service inet:[::1]:10023"],
    "no entry": [
        "REJECT",
        "REJECT too much spam",
        "reject, spam",
        "550 go away",
        "blocked",
        "DEFER_IF_PERMIT",
        "DUNNO",
    ],
}
SEPARATORS = [",", ";", "\t", ", ", "; ", " ; "]
NOTES = ["", "Newsletter", "Müller GmbH", "#4711", "a, b; c", 'the "old" one', "two\nlines", "n/a", "7", "OK"]


def reported_and_parsed(text, effect="allow"):
    warnings = []
    entries, skipped = parse(text, "client", effect, warnings.append)
    return [each.line for each in warnings + skipped], {key[2]: parsed for key, (parsed, _) in entries.items()}


@pytest.mark.slow
@settings(max_examples=1500)
@given(st.data(), st.sampled_from(PATTERNS), st.sampled_from(list(MEANINGS)), st.sampled_from(["allow", "greylist"]))
def test_csv_row_is_never_silently_misread(data, pattern, meant, default):
    notes = data.draw(st.lists(st.sampled_from(NOTES), max_size=2))
    others = data.draw(st.permutations([data.draw(st.sampled_from(MEANINGS[meant])), *notes]))
    before = data.draw(st.sampled_from([[], [], [], ["1"], ["Acme"], ["OK"]]))
    padding = st.sampled_from(["{}", "{}", "{} ", " {}", "{}\xa0"])
    file = io.StringIO()
    csv.writer(
        file,
        delimiter=data.draw(st.sampled_from(";,\t")),
        quoting=data.draw(st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])),
    ).writerow(data.draw(padding).format(cell) for cell in [*before, pattern, *others])
    reported, parsed = reported_and_parsed(file.getvalue(), default)
    assert 1 in reported or parsed == {pattern: meant}, file.getvalue()


@pytest.mark.parametrize("row", ["{};greylist", "{};Newsletter;greylist", "{} ;greylist", '{},"a, b",greylist'])
@pytest.mark.parametrize("pattern", PATTERNS)
def test_unambiguous_row_is_parsed_without_a_warning(row, pattern):
    assert reported_and_parsed(row.format(pattern)) == ([], {pattern: "greylist"})


@pytest.mark.parametrize(
    "line", ["{} ; SBL123", "{};Holding AG;OK", "{}\tOK", "{}\t# greylisting fails, blocked", "{} # a;greylist", "{};;"]
)
def test_comments_in_a_list_file_are_silently_ignored(line):
    assert reported_and_parsed(line.format("a.example")) == ([], {"a.example": "allow"})


def test_row_with_a_reject_action_is_skipped():
    assert reported_and_parsed("spam.example;REJECT too much spam") == ([1], {})


def test_unknown_word_in_the_action_column_is_reported():
    reported, _ = reported_and_parsed("a.example;A;sperren\nb.example;B;greylist\nc.example;C;\nd.example;D;OK")
    assert reported == [1]


@pytest.mark.parametrize("row", ["a.example;{}, since May", "a.example,{} ; since May", 'a.example,"{}";since May'])
def test_action_keyword_can_be_followed_by_a_comma_or_semicolon(row):
    assert reported_and_parsed(row.format("greylist")) == ([], {"a.example": "greylist"})
    assert reported_and_parsed(row.format("OK"), "greylist") == ([], {"a.example": "allow"})
    assert reported_and_parsed(row.format("reject")) == ([1], {})


@pytest.mark.parametrize("separator", SEPARATORS)
@pytest.mark.parametrize(
    ("about", "cells"),
    [
        ("sender", ["anna@partner.example", "ben@supplier.example", "kim@bank.example"]),
        ("sender", ['"anna@partner.example"', '"ben@supplier.example"']),
        ("sender", ["anna@partner.example", "Ben Berg <ben@supplier.example>"]),
        ("sender", ["anna@partner.example", "Orders", "supplier.example"]),
        ("sender", ["Orders", "anna@partner.example"]),
        ("sender", ["Address", "Note"]),
        ("client", ["a.example", "b.example", "greylist"]),
        ("client", ["a.example", "OK", "b.example"]),
        ("client", ["a.example OK", "b.example OK"]),
        ("client", ["a.example", "greylisting breaks them"]),
        ("client", ["a.example", "spam REJECT"]),
        ("client", ["a.example", "ｇｒｅｙｌｉｓｔ"]),
        ("client", ["192.0.2.0", "255.255.255.0", "Partner"]),
        ("client", ["198.51.100.0", "24", "Partner"]),
        ("client", ["198.51.100.0", "Partner", "/24"]),
        ("client", ["2001:db8::", "48"]),
        ("client", ["192.0.2.1", "192.0.2.9"]),
        ("client", ["192.0.2", "198.51.100"]),
        ("client", ["IP", "Note"]),
        ("client", ["1", "Acme", "greylist"]),
    ],
)
def test_line_whose_cells_may_be_more_than_a_comment_is_skipped(about, cells, separator):
    entries, skipped = parse(separator.join(cells), about, "allow")
    assert (entries, [each.line for each in skipped]) == ({}, [1])


@pytest.mark.parametrize("separator", SEPARATORS)
@pytest.mark.parametrize(
    "cells",
    [
        ["192.0.2.0/24", "24", "Partner"],
        ["192.0.2.7", "Partner", "4711", "28.12.26"],
        ["192.0.2", "Partner"],
        ["unknown", "No name"],
        ["edu", "OK", "Universities"],
        ["edu", "# Universities"],
        ["a.example", "# b.example", ""],
        ["a.example", "Asked for by anna@b.example"],
    ],
)
def test_line_with_a_plain_comment_is_taken(cells, separator):
    entries, skipped = parse(separator.join(cells), "client", "allow")
    assert (entries.keys(), skipped) == (parse(cells[0], "client", "allow")[0].keys(), [])


@pytest.mark.parametrize(
    "action", ["restrictive", "permit_mynetworks", "FILTER smtp:[::1]:25", "WARN odd", "PREPEND X-A: b", "554 no"]
)
@pytest.mark.parametrize("gap", ["\t", "\t\t", " \t "])
def test_other_action_of_a_postfix_table_is_no_comment(gap, action):
    assert reported_and_parsed(f"a.example{gap}{action}") == ([1], {})


@pytest.mark.parametrize("gap", [" ", "\t", "\t\t", " \t "])
def test_policy_service_with_options_is_one_action(gap):
    line = f"a.example{gap}check_policy_service {{ inet:127.0.0.1:10023, timeout=10s, default_action=DUNNO }}"
    assert reported_and_parsed(line) == ([], {"a.example": "greylist"})


@pytest.mark.parametrize("separator", ",;\t")
def test_empty_row_is_ignored(separator):
    assert reported_and_parsed(f"a.example\n{separator * 2}\n") == ([], {"a.example": "allow"})


def test_aligned_postfix_table_is_read_without_a_warning():
    table = "a.example\t\tOK\nb.example\tOK\t# was blocked\nc.example\t# d.example\nd.example\tcheck_greylist"
    effects = {"a.example": "allow", "b.example": "allow", "c.example": "greylist", "d.example": "greylist"}
    assert reported_and_parsed(table, "greylist") == ([], effects)


@pytest.mark.parametrize("rest", ["Orders", " Orders and bills", '"Orders, bills"', "Orders,28.12.2026", ""])
@pytest.mark.parametrize(
    ("about", "pattern"),
    [("sender", "anna@partner.example"), ("sender", '"anna@partner.example"'), ("recipient", "sales@")]
    + [("client", pattern) for pattern in PATTERNS],
)
@pytest.mark.parametrize("separator", ",;\t")
def test_each_separator_starts_a_comment(about, pattern, rest, separator):
    warnings = []
    entries, skipped = parse(f"{pattern}{separator}{rest}", about, "allow", warnings.append)
    assert not skipped
    assert not warnings
    assert entries.keys() == parse(pattern, about, "allow")[0].keys()
    assert [(effect, "Orders" in comment) for effect, comment in entries.values()] == [("allow", "Orders" in rest)]


@pytest.mark.parametrize(
    "line",
    [
        "Domain,Note",
        "1,Acme",
        "a.example,spam REJECT",
        "192,0,2,1",
        "192.0,2",
        "a.example,b.example",
        "192.0.2.1, 192.0.2.2",
        "a.example, b.example REJECT",
        "a.example,550 go away",
    ],
)
def test_ambiguous_comma_separated_row_is_skipped(line):
    assert reported_and_parsed(line) == ([1], {})


def test_comma_inside_an_entry_is_not_parsed_as_a_comment():
    assert reported_and_parsed("a.example, check_greylist")[1] == {"a.example": "greylist"}
    assert reported_and_parsed("/a/,b/")[1] == {"/a/,b/": "allow"}


@pytest.mark.parametrize("answer", ["yes", "no", '"No"', " TRUE", "off", "0", "1"])
@pytest.mark.parametrize("separator", ",;")
@pytest.mark.parametrize("cells", [["anna@a.example"], ["sales@"], ["a.example", "Orders"]])
def test_yes_or_no_in_the_action_column_causes_a_warning(cells, separator, answer):
    warnings = []
    entries, skipped = parse(separator.join([*cells, answer]), "recipient", "opt-out", warnings.append)
    assert [each.line for each in warnings] == [1]
    assert skipped == []
    assert len(entries) == 1


@pytest.mark.parametrize("line", ["a.example,OK,yes", "a.example,no retries", "a.example\tOK\t1", "a.example # no"])
def test_unrelated_yes_or_no_column_is_ignored(line):
    assert reported_and_parsed(line) == ([], {"a.example": "allow"})
