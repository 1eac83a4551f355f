"""A line of a list, or a row of a sheet, is taken as its author meant it, or is named."""

import csv
import io
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import Incomplete, Rejected
from raftcluster.mail.greylist.lists.file_syntax import guess_about, parse
from raftcluster.mail.greylist.lists.machine import ListsMachine
from tests.support.builders import make_lists
from tests.support.local_host import LocalHost

PATTERNS = ["news.example", "192.0.2.0/24", "2001:db8::/32", r"/^dyn[0-9]+\.example$/", r"/^mx[0-9]{1,3}\.example$/"]
PLAIN_LIST = "# ours\none.example\ntwo.example\n"
PLAIN_ENTRIES = {"one.example": "allow", "two.example": "allow"}


def read(text, about="client", effect="allow"):
    """Return the numbers of the lines that were named, and the effect of each pattern."""
    entries, skipped, warnings, *_ = parse(text, about, effect)
    return [each.line for each in warnings + skipped], {key[2]: parsed for key, (parsed, _) in entries.items()}


@pytest.mark.parametrize(
    "action",
    [
        "sleep 5, greylist",
        "sleep 10, reject_unauth_pipelining",
        "strict, greylist",
        "STRICT",
        "REJCT",
        'ERROR:"550 go away"',
        "supplier",
        "permit_mynetworks",
        "FILTER smtp:[::1]:25",
        "554 no",
    ],
)
@pytest.mark.parametrize("gap", [" ", "\t", "\t\t", " \t "])
def test_unknown_action_is_no_comment(gap, action):
    assert read(f"a.example{gap}OK\ndsl.example{gap}{action}") == ([2], {"a.example": "allow"})


@pytest.mark.parametrize("gap", [" ", "\t", "\t\t", " \t "])
def test_policy_service_with_options_is_one_action(gap):
    line = f"a.example{gap}check_policy_service {{ inet:127.0.0.1:10023, timeout=10s, default_action=DUNNO }}"
    assert read(line) == ([], {"a.example": "greylist"})


def test_aligned_postfix_table_is_read_without_a_warning():
    table = "#\thost\taction\na.example\t\tOK\nb.example\tOK\t# was blocked\nc.example\t# d\nd.example\tcheck_greylist"
    effects = {"a.example": "allow", "b.example": "allow", "c.example": "greylist", "d.example": "greylist"}
    assert read(table, effect="greylist") == ([], effects)


@pytest.mark.parametrize("row", ["{};greylist", "{} ,Greylist", "{}; greylist;;", '{},"greylist"', "{}\tgreylist\t"])
@pytest.mark.parametrize("pattern", PATTERNS)
def test_pattern_and_action_need_no_header(row, pattern):
    assert read(row.format(pattern)) == ([], {pattern: "greylist"})


@pytest.mark.parametrize("first", [r"/^(smtp|mail|mx)\d+\.example$/", "unknown # by name, domain", ".edu\t#for\thost"])
def test_first_entry_is_not_taken_for_a_header(first):
    named, entries = read(f"{first}\n{PLAIN_LIST}")
    assert (named, len(entries)) == ([], 3)


def test_top_level_domain_in_a_postfix_table_is_not_taken_for_a_header():
    table = "top\tgreylist\nhost\tOK\nemail\tgreylist"
    assert read(table) == ([], {"top": "greylist", "host": "allow", "email": "greylist"})


@pytest.mark.parametrize(
    ("line", "effect"),
    [
        ("cn greylisting", "greylist"),
        ("cn check_policy_service inet:127.0.0.1:10023", "greylist"),
        ("cn\n  greylist", "greylist"),
        ("cn\twhitelist", "allow"),
        ("cn OK our office", "allow"),
        ("CN PERMIT", "allow"),
    ],
)
def test_top_level_domain_in_the_first_line_is_no_title(line, effect):
    assert read(f"{line}\n{PLAIN_LIST}") == ([], {"cn": effect, **PLAIN_ENTRIES})


def test_published_blocklist_has_comments_after_a_semicolon():
    text = "; A list, (c) 2027\n; https://lists.example/\n192.0.2.0/24 ; SBL123\n192.0.3.7 ; OK\n; EOF"
    entries, skipped, *_ = parse(text, "client", "greylist")
    assert (list(entries.values()), skipped) == ([("greylist", "SBL123"), ("allow", "")], [])


TITLES = st.sampled_from(
    ["IP-Adresse", "src_ip", "IP/Domain", "Kommentar", "Liste", "Nr.", "Société", "地址", "Whitelist"]
)
WORDS = st.sampled_from(
    ["Partner Ltd", "Blocklist", "sperren", "Müller, Hans", "a; b", "450", "Filter AG", "Ticket #7"]
)
ACTIONS = {"": "allow", "OK": "allow", "permit": "allow", "Greylist": "greylist", "REJECT spam": None, "dunno": None}


@st.composite
def sheets(draw):
    """Return the text of a sheet, the effect meant for each pattern, and whether it has unexplained cells."""
    patterns = draw(st.lists(st.sampled_from(["a.example", "192.0.2.0/24", *PATTERNS[2:]]), min_size=1, unique=True))
    columns = draw(st.permutations(["pattern", *draw(st.sets(st.sampled_from(["action", "comment", "other"])))]))
    has_header = draw(st.booleans())
    own_words = {each for each in columns if has_header and each != "other" and draw(st.booleans())}
    table = [[each if each in own_words else draw(TITLES) for each in columns]] * has_header
    table[:0] = draw(st.lists(st.sampled_from([["Our partners"], ["Stand 10.01.2027"], [], ["# by hand"]]), max_size=2))
    meant = {}
    is_unclear = False
    for pattern in patterns:
        row = {"pattern": pattern, "action": draw(st.sampled_from([*ACTIONS])), "comment": draw(WORDS)}
        row["other"] = draw(WORDS | st.just(""))
        table.append([row[each] for each in columns])
        meant[pattern] = ACTIONS[row["action"]] if "action" in columns else "allow"
        is_unclear |= bool(meant[pattern]) and any(row[each] for each in {"comment", "other"} & {*columns} - own_words)
    file = io.StringIO()
    quoting = draw(st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]))
    csv.writer(file, delimiter=draw(st.sampled_from(",;\t")), quoting=quoting).writerows(table)
    return file.getvalue(), meant, is_unclear


@pytest.mark.slow
@given(sheets())
def test_any_sheet_is_imported_as_meant_after_at_most_one_question(sheet):
    text, meant, is_unclear = sheet
    lists = make_lists(LocalHost([ListsMachine()]))
    with TemporaryDirectory() as folder:
        file = Path(folder, "partners.csv")
        file.write_text(text, newline="")
        if is_unclear:
            with pytest.raises(Rejected, match=r"may be a comment.* import --effect allow "):
                lists.load(file)
            assert lists.files() == []
        effect = "allow" if is_unclear else None
        if all(meant.values()):
            lists.load(file, effect=effect)
        else:
            with pytest.raises(Incomplete if any(meant.values()) else Rejected, match=r"(?i)reject|dunno"):
                lists.load(file, effect=effect)
    shown = {each["pattern"]: each["effect"] for each in lists.show()["entries"]}
    assert shown == {pattern: effect for pattern, effect in meant.items() if effect}


@pytest.mark.parametrize(
    ("text", "cell"),
    [
        ("192.0.2.7;Partner", "Partner"),
        ("192.0.2.7\tPartner Ltd", "Partner Ltd"),
        ("192.0.2.7;OK;Partner", "Partner"),
        (";192.0.2.7;Partner", "Partner"),
        ("Name,Address,Action\nBen,192.0.2.7,Accept", "Accept"),
        ("Domain,List\n192.0.2.7,Blocklist", "Blocklist"),
        ("Name;IP\nmail.a.example;192.0.2.7", "mail.a.example"),
        ("Seit;IP\n10.11.26;192.0.2.7", "10.11.26"),
        (f"{PLAIN_LIST}192.0.2.7,Partner", "Partner"),
        ("# IP;Comment\n192.0.2.7;Partner", None),
        ("src_ip,description\n192.0.2.7,Partner", None),
        ("192.0.2.7;OK # ours; ask Ben", None),
    ],
)
def test_cell_of_unknown_meaning_is_shown(text, cell):
    parsed = parse(text, "client", "allow")
    assert (read(text)[1]["192.0.2.7/32"], parsed.skipped) == ("allow", [])
    assert [f"{cell!r} may be a comment" in each for each in parsed.unknown] == [True] * bool(cell)


@pytest.mark.parametrize(
    "text", ["pattern;comment\na.example;greylist", "a.example;#4711;greylist", "greylist,Newsletter,a.example"]
)
def test_action_counts_in_any_column(text):
    assert read(text) == ([], {"a.example": "greylist"})


@pytest.mark.parametrize("title", ["Source", "Comment"])
def test_name_of_the_former_program_is_no_action(title):
    assert read(f"Domain,{title}\na.example,postgrey") == ([], {"a.example": "allow"})


def test_ok_with_a_text_is_an_action_in_the_column_of_actions():
    assert read("Domain,Action\na.example,OK ours", effect="greylist") == ([], {"a.example": "allow"})


def test_partial_address_in_the_first_row_is_no_title():
    text = 'Firm;Host;Contact\n"two\nlines";203.0.113;192.0.2.99\nBen;a.example;\nEve;b.example;\nFay;c.example;'
    assert [*read(text)[1]] == ["203.0.113.0/24", "a.example", "b.example", "c.example"]


def test_second_column_of_patterns_is_named_unless_a_title_decides():
    assert read("Firm,Relay\na.example,b.example") == ([1], {"a.example": "allow"})
    assert read("Firm,pattern\na.example,b.example") == ([], {"b.example": "allow"})


@pytest.mark.parametrize(
    ("about", "text", "pattern"),
    [
        ("client", ";IP;Name\n;192.0.2.7;Partner", "192.0.2.7/32"),
        ("client", "pattern;host name\n192.0.2.7;mail.partner.example", "192.0.2.7/32"),
        ("client", "Domain;Firm;E-Mail\npartner.example;Partner Ltd;anna@partner.example", "partner.example"),
        ("client", "#,Network,Prefix\n1,198.51.100.0,24", "198.51.100.0/24"),
        ("client", "Domain,Status\npartner.example,OK\n#old.example,OK\nDomain,Status", "partner.example"),
        ("client", "Domain;Firm;Whitelist\npartner.example;Partner Ltd;x", "partner.example"),
        ("client", "Added by,Domain\nj.smith,partner.example", "partner.example"),
        ("client", "Domain,Gateway\npartner.example,192.0.2.7", "partner.example"),
        ("client", "Domain,pattern\nfirm.example,partner.example", "partner.example"),
        ("sender", "Requested by,Domain\nann@ours.example,partner.example", "partner.example"),
        ("client", "IP\n192.0.2.7 # ours", "192.0.2.7/32"),
        ("sender", "Email,First,Last,Phone\nanna@partner.example,Anna,Berg,555-1234", "anna@partner.example"),
    ],
)
def test_header_says_what_the_cells_are(about, text, pattern):
    named, entries = read(text, about)
    assert entries == {pattern: "allow"}
    assert named in ([], [1])  # The warning about a second column of patterns.


@pytest.mark.parametrize(
    "row",
    [
        "1,a.example,sperren",
        "1,a.example,REJECT",
        "1,TBD,OK",
        "1,tbd,OK",
        "1,a.example b.example,OK",
        "1,a.example,OK,greylist",
        "#4711,a.example,OK",
    ],
)
def test_unclear_row_is_named(row):
    assert read(f"No,Domain,Action\n{row}\n2,b.example,greylist") == ([2], {"b.example": "greylist"})


@pytest.mark.parametrize("word", ["ID", "id", "Partners", "17", "17,,", "17\t\t", "IP whitelist of 2027"])
def test_word_is_a_title_above_the_patterns_and_is_named_below_them(word):
    assert read(f"{word}\n{PLAIN_LIST}") == ([], PLAIN_ENTRIES)
    assert read(f"{PLAIN_LIST}{word}") == ([4], PLAIN_ENTRIES)


@pytest.mark.parametrize("line", ["192.0.2.x", "10.x.x.x", "192.0.2.300;Partner", "a.example b.example", "A <a@b.c>"])
def test_misspelled_first_pattern_is_no_title(line):
    assert read(f"{line}\n{PLAIN_LIST}") == ([1], PLAIN_ENTRIES)


def test_top_level_domains_and_wide_networks_can_be_listed():
    named, entries = read(".de\n*.gov\nEDU OK\nunknown\n10 OK\n17.*\n163.com")
    assert (named, list(entries)) == ([], ["de", "gov", "edu", "unknown", "10.0.0.0/8", "17.0.0.0/8", "163.com"])


@pytest.mark.parametrize("separator", ",;\t")
def test_empty_row_is_ignored(separator):
    assert read(f"a.example{separator}\n{separator * 2}\n") == ([], {"a.example": "allow"})


def test_comma_or_hash_sign_inside_a_pattern_is_a_part_of_it():
    assert read("/a/,b/") == ([], {"/a/,b/": "allow"})
    assert read("bounce-#@a.example#ours", "sender") == ([], {"bounce-#@a.example": "allow"})


def test_header_says_what_the_patterns_are_about():
    assert guess_about("a.csv", "Sender,Note\na.example,ours") == "sender"
    assert guess_about("a.csv", "Domain (sender),Note\na.example,ours") == "sender"
    assert guess_about("a.csv", "Sender list\n192.0.2.7") == "client"
    assert guess_about("a.csv", "Contact,Domain\nanna@a.example,a.example") == "client"
    assert guess_about("a.csv", "Sender IP,Contact\n192.0.2.7,anna@a.example") == "client"
    with pytest.raises(Rejected, match="--about"):
        guess_about("a.csv", "Name;Email\nAnna;anna@a.example")
