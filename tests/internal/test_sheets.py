"""Lists, hosts and triplets are the same in every form in which people save a sheet."""

import os
from datetime import datetime
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster import Refusal, Rejected
from raftcluster.hosts.discovery.named_hosts import hosts_in_file
from raftcluster.internal.text_files import to_text
from raftcluster.mail.greylist.importers import triplet_csv
from raftcluster.mail.greylist.lists.machine import ListsMachine
from tests.support.builders import make_lists
from tests.support.local_host import LocalHost
from tests.support.sheets import saved_sheet

pytestmark = pytest.mark.slow

FORMS = 150
LISTS = {
    "client": (
        ["pattern", "Client", "IP address", "Host name", "domain"],
        [
            ("192.0.2.0/24", "OK", "allow client 192.0.2.0/24"),
            ("2001:DB8::/32", "Greylist", "greylist client 2001:db8::/32"),
            ("Partner.example", "", "allow client-name partner.example"),
            (r"/^mx\d{1,3}\.(a|b)$/", "greylist", r"greylist client-name /^mx\d{1,3}\.(a|b)$/"),
        ],
    ),
    "sender": (
        ["pattern", "Sender", "E-Mail", "email_address"],
        [
            ("anna@partner.example", "allow", "allow sender anna@partner.example"),
            ("bounce-#@news.example", "", "allow sender bounce-#@news.example"),
            ("@bulk.example", "GREYLIST", "greylist sender-domain bulk.example"),
        ],
    ),
}


@pytest.fixture
def random() -> Random:
    return Random(int(os.environ.get("SEED", "1")))


@pytest.mark.parametrize("about", LISTS)
def test_every_form_gives_the_same_list(about: str, random: Random, tmp_path: Path) -> None:
    pattern_titles, entries = LISTS[about]
    titles = {"pattern": pattern_titles, "action": ["action", "Effect"], "comment": ["comment", "Notes"]}
    rows = [{"pattern": pattern, "action": action, "comment": "blocked; or, not"} for pattern, action, _ in entries]
    for _ in range(FORMS):
        lists = make_lists(LocalHost([ListsMachine()]))
        (tmp_path / "list.csv").write_bytes(content := saved_sheet(titles, rows, random))
        lists.load(tmp_path / "list.csv", about=about, effect="allow")
        shown = {"{effect} {kind} {pattern} {comment}".format(**each) for each in lists.show()["entries"]}
        assert shown == {f"{entry} blocked; or, not" for _, _, entry in entries}, content


def test_every_form_gives_the_same_hosts(random: Random) -> None:
    titles = {"host": ["host", "Host name", "Server", "FQDN"], "port": ["cluster port"], "user": ["user", "SSH user"]}
    rows = [
        {"host": "alpha", "port": "", "user": ""},
        {"host": "mx2.example.org", "port": "9778", "user": "admin"},
        {"host": "2001:db8::3", "port": "9779", "user": ""},
    ]
    meant = [("alpha", None, ""), ("mx2.example.org", 9778, "admin"), ("2001:db8::3", 9779, "")]
    for _ in range(FORMS):
        content = saved_sheet(titles, rows, random)
        found = hosts_in_file(to_text(content, "hosts.csv", "replace"), "hosts.csv").sightings
        assert [(each.name or each.addresses[0], each.port, each.user) for each in found] == meant, content


def test_every_form_gives_the_same_triplets(random: Random, tmp_path: Path) -> None:
    titles = {
        "client": ["client", "Client IP"],
        "sender": ["sender", "From"],
        "recipient": ["recipient", "rcpt_to"],
        "last": ["last", "Last seen (local)"],
        "passed": ["passed", "Status"],
    }
    days = [*map(datetime.fromisoformat, ["2026-12-03 18:30", "2026-12-28 08:05"])]
    first, second = (day.timestamp() for day in days)
    meant = [
        ("192.0.2.7", b"anna@a.example", b"box@b.example", [first, first, True]),
        ("2001:db8::7", b"", b"box@b.example", [second, second, False]),
    ]
    for _ in range(FORMS):
        spelling = random.choice(["%Y-%m-%d %H:%M", "%d.%m.%Y %H:%M", "%d/%m/%Y %H:%M", "%m/%d/%Y %I:%M %p", "%s"])
        senders = random.choice([("anna@a.example", ""), ("<anna@a.example>", "<>"), ("Anna <anna@a.example>", "<>")])
        rows = [
            dict(zip(titles, (client, sender, "box@b.example", day.strftime(spelling), passed), strict=True))
            for client, sender, day, passed in zip(
                ("192.0.2.7", "2001:db8::7"), senders, days, ("Yes", "NO"), strict=True
            )
        ]
        (tmp_path / "known.csv").write_bytes(content := saved_sheet(titles, rows, random))
        found = triplet_csv.read([str(tmp_path / "known.csv")], None, lambda _: None)
        triplets = sorted((*each[:3], list(each[3])) for each in found.triplets)
        assert (triplets, found.skipped) == (meant, []), content


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("Hostname\nalpha beta\ngamma # new", "alpha beta gamma"),
        ("server\nmx2", "server mx2"),
        ("alpha\nhost\nbeta", "alpha host beta"),
        ("host;cluster port;eth0\nalpha;9778;up", "alpha"),
        ("Rechner;User\nmx1;admin", "mx1"),
        ("host,port\nmx1,9777", "mx1"),
        ("# host, site\nmx1,mx2", "mx1 mx2"),
        ("alpha:9800 mx_2 mx3", "alpha mx_2 mx3"),
        ("node,alpha", "node alpha"),
        ("host,port,user,role", ""),
        ("Hosts\n\nName;IP\nMail one;mx1", "mx1"),
    ],
)
def test_header_is_told_from_hosts(text: str, names: str) -> None:
    assert [each.name for each in hosts_in_file(text, "hosts").sightings] == names.split()


@pytest.mark.parametrize("title", ["Server,192.0.2.1,", "192.0.2.1 export", "Exported by,admin@b.example,"])
def test_title_with_an_address_does_not_hide_the_header_of_triplets(title: str, tmp_path: Path) -> None:
    (tmp_path / "known.csv").write_text(f"{title}\nclient,recipient,sender\n192.0.2.7,box@b.example,anna@a.example")
    found = triplet_csv.read([str(tmp_path / "known.csv")], None, lambda _: None)
    assert [(*each[:3],) for each in found.triplets] == [("192.0.2.7", b"anna@a.example", b"box@b.example")]


@pytest.mark.parametrize(
    "header", ["remote_ip,recipient,sender", "# client,recipient,sender", "#IP,To,From", "Export\nAdresse,rcpt,from"]
)
def test_partly_known_header_says_who_is_the_sender(header: str, tmp_path: Path) -> None:
    (tmp_path / "known.csv").write_text(f"{header}\n192.0.2.7,box@b.example,anna@a.example")
    found = triplet_csv.read([str(tmp_path / "known.csv")], None, lambda _: None)
    assert [(*each[:3],) for each in found.triplets] == [("192.0.2.7", b"anna@a.example", b"box@b.example")]


@pytest.mark.parametrize("comment", ["# client sender recipient", "# exported from the old host to the new one"])
def test_comment_does_not_shift_columns_between_spaces(comment: str, tmp_path: Path) -> None:
    (tmp_path / "known").write_text(f"{comment}\n192.0.2.7 anna@a.example box@b.example")
    found = triplet_csv.read([str(tmp_path / "known")], None, lambda _: None)
    assert [(*each[:3],) for each in found.triplets] == [("192.0.2.7", b"anna@a.example", b"box@b.example")]


@given(st.permutations(["client", "sender", "recipient"]), st.sets(st.integers(0, 2)), st.sampled_from(",;\t|"))
def test_no_header_leads_to_the_default_order(columns: list[str], foreign: set[int], separator: str) -> None:
    cells = {"client": "192.0.2.7", "sender": "anna@a.example", "recipient": "box@b.example"}
    words = {"client": "Gegenstelle", "sender": "Expéditeur", "recipient": "Empfänger"}
    titles = [words[each] if at in foreign else each for at, each in enumerate(columns)]
    with TemporaryDirectory() as folder:
        file = Path(folder, "known.csv")
        file.write_text(f"{separator.join(titles)}\n{separator.join(cells[each] for each in columns)}")
        if "sender" in titles and "recipient" in titles:
            (triplet,) = triplet_csv.read([str(file)], None, lambda _: None).triplets
            assert (*triplet[:3],) == ("192.0.2.7", b"anna@a.example", b"box@b.example")
        else:
            with pytest.raises(Rejected, match=r"line 1: the header .* does not say which column is the (sender|rec)"):
                triplet_csv.read([str(file)], None, lambda _: None)


def test_ignored_columns_are_named(tmp_path: Path) -> None:
    (tmp_path / "known.csv").write_text("helo,ip,from,to\nmx.a.example,192.0.2.7,anna@a.example,box@b.example")
    (note,) = triplet_csv.read([str(tmp_path / "known.csv")], None, lambda _: None).notes
    assert note.endswith("these columns were ignored: helo.")
    found = hosts_in_file("Host,SSH Port,Role\nmx1,2222,primary", "hosts")
    assert [(each.name, each.port) for each in found.sightings] == [("mx1", None)]
    assert found.remarks == ("hosts: these columns were ignored: SSH Port, Role.",)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("host,port\nmx1,22", "line 2: '22' may be the port of the cluster, or another one"),
        ("host,port\nmx1,2222", "line 2: '2222' may be the port"),
        ("mx1:22", "line 1: .*--ssh-port"),
        ("[mail]\nmx1\nmx2", r"line 1: \[mail\] may be a section"),
        ("mx1.example.org\tprimary", "line 1: 'primary' may be a host, or say something about one"),
        ("Rechner;Rolle\nmx1;primary", "line 2: 'primary' may be a host"),
        ("Rechner;User\nalpha;admin", "does not say which column has the hosts"),
    ],
)
def test_port_role_or_section_is_not_guessed(text: str, message: str) -> None:
    with pytest.raises(Refusal, match=message):
        hosts_in_file(text, "hosts")


def test_row_without_a_host_is_named() -> None:
    with pytest.raises(Refusal, match="hosts, line 3: '' is not a valid host"):
        hosts_in_file("host,site\nmx1,Berlin\n,Paris", "hosts")


@pytest.mark.parametrize("rest", ["mx2,Paris", 'mx2,"Paris"', "mx2,Paris\n" * 20_000], ids=["end", "quote", "long"])
def test_open_quote_cannot_hide_rows(rest: str) -> None:
    with pytest.raises(Rejected, match="hosts, line 2: a quote is not closed"):
        hosts_in_file(f'host,site\nmx1,"Berlin\n{rest}', "hosts")
