"""Golden lines of entries in CEF, in syslog and in the journal."""

import re
from hashlib import sha256

import pytest

from raftcluster.errors import Rejected
from raftcluster.events.system_log import journal_datagram
from raftcluster.mail.maillog import formats
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.formats import Device
from raftcluster.mail.maillog.settings import parse_receiver
from tests.mail.maillog.generated_lines import exported

DEVICE = Device("mx1.example.org", "0b9c", "mail", "c1", "0.1.0")
ENTRY = MailLogEntry(
    1_790_000_000.25,
    "Rejected",
    "192.0.2.7",
    "mx.example.net",
    "a@example.net",
    "b@example.org",
    300,
    "new",
    source="policy",
    client_name="mail.example.net",
    instance="1f.2",
    sequence=17,
)
HEAD = "CEF:0|raftcluster|raftcluster|0.1.0|greylist-rejected|Greylisting: first attempt rejected|3|"
LINE = (
    f"{HEAD}rt=1790000000250 src=192.0.2.7 shost=mx.example.net suser=a@example.net duser=b@example.org act=Rejected "
    "cat=greylisting reason=new dhost=mx1.example.org deviceExternalId=0b9c sourceServiceName=policy externalId=17 "
    "cn1=300 cn1Label=Seconds left cs1=mail cs1Label=Cluster cs2=1f.2 cs2Label=SMTP transaction "
    "cs3=mail.example.net cs3Label=Client name dvchost=mx1.example.org"
)


def unescaped(line: str) -> dict[str, str]:
    """The keys and values of the extension, as a receiver reads them."""
    extension = re.split(r"(?<!\\)\|", line, maxsplit=7)[7]
    found = re.findall(r"(\w+)=((?:\\.|[^=\\])*?)(?= \w+=|$)", extension)
    signs = {"n": "\n", "r": "\r"}
    return {key: re.sub(r"\\(.)", lambda m: signs.get(m[1], m[1]), value) for key, value in found}


def test_first_attempt_matches_the_golden_cef_line() -> None:
    assert formats.cef_line(ENTRY, DEVICE) == LINE


def test_syslog_message_has_the_sequence_number_in_both_structured_data_elements() -> None:
    head = '<21>1 2026-09-21T14:13:20.250000Z mx1.example.org raftcluster 4711 greylist-rejected [meta sequenceId="17"]'
    own = '[raftcluster@32473 sequence="17" node="0b9c" cluster="c1"]'
    message = formats.syslog_message(ENTRY, DEVICE, 4711)
    assert message.decode() == f"{head}{own} {LINE}"
    assert formats.octet_counted(message) == b"%d " % len(message) + message


@pytest.mark.slow
def test_export_is_byte_identical_to_release_0_5_2() -> None:
    """The digest was made by that release, so the seed is fixed. `generated_lines.py` says how to find a difference."""
    digest = sha256(b"\n".join(exported(seed=1, count=5_000))).hexdigest()
    assert digest == "30b99d13b8fbe3ffdb0b22ffbc2bc954bd65937a316ab3dd31434c3c6be19fec"


def test_syslog_sequence_id_wraps_at_the_rfc_limit() -> None:
    most = formats.SEQUENCE_MAX
    for number, sequence_id in ((most, most), (most + 1, 1), (2 * most + 5, 5)):
        message = formats.syslog_message(ENTRY._replace(sequence=number), DEVICE, 1).decode()
        assert f'[meta sequenceId="{sequence_id}"]' in message
        assert f'sequence="{number}"' in message


@pytest.mark.parametrize(
    ("value", "escaped"),
    [
        ("a=b", r"a\=b"),
        ("a|b", "a|b"),
        ("a\\b", r"a\\b"),
        ("a\nb\r\nc", r"a\nb\r\nc"),
        ("tab\there", "tab?here"),
        ("nul\0bell\7", "nul?bell?"),
        ("\x1b[31m", "?[31m"),
        ("caf\u00e9 \u4f60", "caf\u00e9 \u4f60"),
        ("\ud800", "?"),
        ("\u2028", "?"),
        (" msg=forged act=Verified", r" msg\=forged act\=Verified"),
    ],
)
def test_cef_values_are_escaped(value: str, escaped: str) -> None:
    line = formats.cef_line(ENTRY._replace(subject=value), DEVICE)
    assert f" msg={escaped} dhost=" in line
    assert line.count("\n") == 0
    assert unescaped(line)["act"] == "Rejected"
    if "?" not in escaped:
        assert unescaped(line)["msg"] == value


@pytest.mark.parametrize(("name", "escaped"), [("a|b", r"a\|b"), ("a\\b", r"a\\b"), ("a\nb", "a b"), ("a=b", "a=b")])
def test_cef_header_is_escaped(name: str, escaped: str) -> None:
    line = formats.cef_line(ENTRY, DEVICE._replace(version=name))
    assert line.startswith(f"CEF:0|raftcluster|raftcluster|{escaped}|greylist-rejected|")


@pytest.mark.parametrize(
    ("entry", "id", "priority"),
    [
        (ENTRY._replace(action="Rejected (not verified)"), "greylist-not-verified", 21),
        (ENTRY._replace(action="Verified"), "greylist-verified", 22),
        (ENTRY._replace(action="Passed"), "greylist-passed", 22),
        (ENTRY._replace(action="Deleted", category="antispam"), "mail-protection", 21),
        (ENTRY._replace(action="Rejected", category="antispam"), "mail-protection", 21),
        (MailLogEntry(1.0, "Dropped", category="log", lost=9, sequence=40), "log-dropped", 20),
    ],
)
def test_syslog_message_contains_the_expected_id_and_priority(entry: MailLogEntry, id: str, priority: int) -> None:
    message = formats.syslog_message(entry, DEVICE, 1).decode()
    assert message.startswith(f"<{priority}>1 ")
    assert f" {id} [meta" in message
    assert f"|{id}|" in message


def test_empty_values_are_omitted_except_the_null_sender() -> None:
    keys = unescaped(formats.cef_line(ENTRY._replace(sender="", helo="", seconds_left=0), DEVICE))
    assert keys["suser"] == "<>"
    assert "shost" not in keys
    assert "cn1" not in keys
    assert "cn1Label" not in keys
    assert "suser" not in unescaped(formats.cef_line(ENTRY._replace(sender="", category="antispam"), DEVICE))


def test_every_cef_key_is_documented() -> None:
    full = MailLogEntry(
        *(1.0, "Dropped", "2001:db8::1", "h", "s", "r", 1, "x", "log", "s", "n", "i", "m", "t"), True, 1, sequence=1
    )
    keys = [key for key in unescaped(formats.cef_line(full, DEVICE)) if not key.endswith("Label")]
    assert sorted([*keys, "src", "cs6"]) == sorted(formats.CEF_KEYS)
    assert unescaped(formats.cef_line(full, DEVICE))["c6a2"] == "2001:db8::1"


@pytest.mark.parametrize("client", ["192.0.2.7", "2001:db8::1", "unknown"])
def test_cef_key_order_and_labels_match_the_documentation(client: str) -> None:
    entry = ENTRY._replace(client=client, message_id="m", subject="s", degraded=True, lost=1)
    pairs = unescaped(formats.cef_line(entry, DEVICE))
    written = [(key, pairs.get(f"{key}Label", "")) for key in pairs if not key.endswith("Label")]
    assert written == [(key, each.label) for key, each in formats.CEF_KEYS.items() if key in pairs]


@pytest.mark.parametrize(
    ("client", "expected"),
    [
        ("2001:db8::1", {"c6a2": "2001:db8::1"}),
        ("fe80::1%eth0", {"c6a2": "fe80::1"}),
        ("::ffff:192.0.2.7", {"src": "192.0.2.7"}),
        ("unknown", {"cs6": "unknown"}),
    ],
)
def test_values_follow_the_cef_types_and_length_limits(client: str, expected: dict[str, str]) -> None:
    keys = unescaped(formats.cef_line(ENTRY._replace(client=client, action="a" * 99), DEVICE._replace(node="n" * 200)))
    assert {key: keys[key] for key in ("src", "c6a2", "cs6") if key in keys} == expected
    assert (len(keys["act"]), len(keys["dvchost"])) == (63, 100)


def test_longest_message_fits_the_receiver_size_limit() -> None:
    worst = "=\\" * 1_000
    entry = MailLogEntry(
        1.0, worst, worst, worst, worst, worst, 1, worst, worst, worst, worst, worst, worst, worst, True
    )
    message = formats.syslog_message(entry, DEVICE, 1)
    assert len(message) < 8_192
    usual = "\u4f60" * 1_000
    entry = ENTRY._replace(sender=usual, recipient=usual, helo=usual, subject=usual, message_id=usual)
    assert len(formats.syslog_message(entry, DEVICE, 1)) < 8_192


def test_invalid_host_name_is_replaced_with_the_syslog_nil_value() -> None:
    message = formats.syslog_message(ENTRY, DEVICE._replace(node="m x\u00fc1"), 1).decode()
    assert " mx1 raftcluster 1 " in message
    assert " - raftcluster 1 " in formats.syslog_message(ENTRY, DEVICE._replace(node="\u00fc"), 1).decode()


def test_journal_entry_includes_the_message_id_and_mail_fields() -> None:
    event = formats.event(ENTRY, DEVICE)
    assert event.message == ("Rejected: 192.0.2.7 (mx.example.net) from <a@example.net> to <b@example.org>, new")
    datagram = journal_datagram(event)
    kind = formats.KINDS["greylisting", "Rejected"].event.id.replace("-", "")
    assert f"MESSAGE_ID={kind}\n".encode() in datagram
    assert b"RAFTCLUSTER_SEQUENCE=17\n" in datagram
    assert b"RAFTCLUSTER_FIELD_RECIPIENT=b@example.org\n" in datagram
    lost = formats.event(MailLogEntry(1.0, "Dropped", category="log", lost=9, reason="disk"), DEVICE)
    assert lost.message == "9 entries of the mail log are missing: disk"
    assert lost.kind.severity == "warning"
    assert formats.event(ENTRY._replace(category="antispam"), DEVICE).message.startswith("antispam: Rejected: ")


def test_event_ids_are_unique() -> None:
    kinds = [each.event for each in (*formats.KINDS.values(), formats.OTHER)]
    assert len({each.id for each in kinds}) == len({each.name for each in kinds}) == len(kinds)
    assert all(re.fullmatch(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", each.id) for each in kinds)


@pytest.mark.parametrize(
    ("text", "found"),
    [
        ("udp://siem.example.org", ("udp", ("siem.example.org", 514))),
        ("tcp://192.0.2.1:10514", ("tcp", ("192.0.2.1", 10514))),
        ("tls://[2001:db8::1]", ("tls", ("2001:db8::1", 6514))),
        ("system", ("system", ("", 0))),
    ],
)
def test_receiver_urls_are_parsed_with_default_ports(text: str, found: tuple[str, tuple[str, int]]) -> None:
    assert parse_receiver(text) == found


@pytest.mark.parametrize(
    "text",
    [
        "",
        "siem",
        "http://siem",
        "udp://",
        "tcp://h:0",
        "tcp://h:99999",
        "tcp://h:x",
        "tcp://u@h",
        "tls://h/x",
        "udp://[",
    ],
)
def test_invalid_receiver_urls_are_rejected(text: str) -> None:
    with pytest.raises(Rejected, match="udp://HOST"):
        parse_receiver(text)
