"""A line of a list, or a row of a sheet, is taken as its author meant it, or is named."""

import pytest

from raftcluster import Rejected
from raftcluster.mail.greylist.lists.file_syntax import guess_about, parse

PATTERNS = ["news.example", "192.0.2.0/24", "2001:db8::/32", r"/^dyn[0-9]+\.example$/", r"/^mx[0-9]{1,3}\.example$/"]
PLAIN_LIST = "# ours\none.example\ntwo.example\n"
PLAIN_ENTRIES = {"one.example": "allow", "two.example": "allow"}


def read(text, about="client", effect="allow"):
    """Return the numbers of the lines that were named, and the effect of each pattern."""
    warnings = []
    entries, skipped = parse(text, about, effect, warnings.append)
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
        "Supplier",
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


def test_published_blocklist_has_comments_after_a_semicolon():
    text = "; A list, (c) 2027\n; https://lists.example/\n192.0.2.0/24 ; SBL123\n192.0.3.7 ; OK\n; EOF"
    entries, skipped = parse(text, "client", "greylist")
    assert (list(entries.values()), skipped) == ([("greylist", "SBL123"), ("allow", "")], [])


@pytest.mark.parametrize(
    ("about", "row", "header"),
    [
        ("client", ";192.0.2.7;Partner", "other;pattern;comment"),
        ("client", ",192.0.2.7,Partner", "other,pattern,comment"),
        ("client", "news.example;Newsletter;greylist", "pattern;comment;action"),
        ("client", "partner.example;Partner Ltd;anna@partner.example", "pattern;comment;other"),
        ("client", "partner.example;STRICT", "pattern;comment"),
        ("client", "192.0.2.7;STRICT", "pattern;comment"),
        ("client", "192.0.2.0/24 ; sperren", "pattern;comment"),
        ("client", "192.0.2.7;REJECT too much spam", "pattern;action"),
        ("client", "192.0.2.7;blocked", "pattern;action"),
        ("client", "192.0.2.1;192.0.2.9", "pattern;other"),
        ("client", "198.51.100.0;24", "pattern;comment"),
        ("client", "1,a.example", "comment,pattern"),
        ("sender", "anna@partner.example,Anna,Berg,555-1234", "pattern,comment,other,other"),
        ("sender", "anna@partner,example", "pattern,comment"),
        ("sender", "anna@partner.example; Ben Cole (ben@other.example)", "pattern;other"),
    ],
)
def test_cells_without_a_header_are_not_guessed(about, row, header):
    with pytest.raises(Rejected, match=f"a.csv, line 2: .*a header such as {header}\\W*$"):
        parse(f"one.example;\n{row}", about, "allow", name="a.csv")
    assert read(PLAIN_LIST + row, about) == ([4], PLAIN_ENTRIES)


@pytest.mark.parametrize(
    ("about", "text", "pattern"),
    [
        ("client", ";IP;Name\n;192.0.2.7;Partner", "192.0.2.7/32"),
        ("client", "pattern;host name\n192.0.2.7;mail.partner.example", "192.0.2.7/32"),
        ("client", "Domain;Firm;E-Mail\npartner.example;Partner Ltd;anna@partner.example", "partner.example"),
        ("client", "Domain,Comment\npartner.example,greylist", "partner.example"),
        ("client", "#,Network,Prefix\n1,198.51.100.0,24", "198.51.100.0/24"),
        ("client", "Domain,Status\npartner.example,OK\n#old.example,OK\nDomain,Status", "partner.example"),
        ("client", "Domain;Firm;Whitelist\npartner.example;Partner Ltd;x", "partner.example"),
        ("client", "IP\n192.0.2.7 # ours", "192.0.2.7/32"),
        ("sender", "Email,First,Last,Phone\nanna@partner.example,Anna,Berg,555-1234", "anna@partner.example"),
    ],
)
def test_header_says_what_the_cells_are(about, text, pattern):
    named, entries = read(text, about)
    assert entries == {pattern: "allow"}
    assert named in ([], [1])  # The columns that are ignored.


@pytest.mark.parametrize(
    "row",
    [
        "1,a.example,sperren",
        "1,a.example,REJECT",
        "17,,",
        "1,TBD,OK",
        "1,tbd,OK",
        "1,a.example b.example,OK",
        "1,a.example,OK,b.example",
        "#4711,a.example,OK",
    ],
)
def test_unclear_row_is_named(row):
    assert read(f"No,Domain,Action\n{row}\n2,b.example,greylist") == ([2], {"b.example": "greylist"})


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("IP;Host\n192.0.2.7;a.example", "line 1: both 'IP' and 'Host' .*give the title pattern"),
        ("Domain;Aktion\na.example;OK\nb.example;greylist", "line 3: .*title action.*column 2"),
        ("Domain;Result\na.example;REJECT spam", "line 2: .*title action"),
        ("Domain;Greylist\na.example;yes", "line 1: .*title action"),
    ],
)
def test_ambiguous_header_refuses_the_sheet(text, message):
    with pytest.raises(Rejected, match=message):
        read(text)


def test_ignored_columns_are_named_if_there_is_no_action():
    assert read("Domain;Aktion\na.example;sperren")[0] == [1]


@pytest.mark.parametrize("word", ["ID", "id", "no", "Partners", "17", "17,,", "17\t\t", "192.0.2.x", "10.x.x.x"])
def test_title_or_row_number_is_no_entry(word):
    assert read(f"{word}\n{PLAIN_LIST}") == ([1], PLAIN_ENTRIES)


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
    assert guess_about("a.csv", "Contact,Domain\nanna@a.example,a.example") == "client"
    with pytest.raises(Rejected, match="--about"):
        guess_about("a.csv", "Name;Email\nAnna;anna@a.example")
