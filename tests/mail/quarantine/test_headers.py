"""Parsing the headers of a held message: decoded text, and the verdict of spam and virus filters."""

import base64
from itertools import permutations

import pytest

from raftcluster.mail.quarantine.headers import read_headers
from raftcluster.mail.quarantine.verdict import read_verdict
from raftcluster.mail.text import readable


def word(label: str, data: bytes) -> bytes:
    return b"=?%b?B?%b?=" % (label.encode(), base64.b64encode(data))


def subject(value: bytes, *others: bytes) -> str:
    return readable(dict(read_headers(b"\r\n".join([b"Subject: " + value, *others, b"", b"Body"])))["Subject"])


@pytest.mark.parametrize(
    ("label", "codec", "text"),
    [
        ("utf-8", "utf-8", "Facture\u00a0: 1\u202f200"),
        ("utf-8", "utf-8", "会議\u3000資料"),
        ("utf-8", "utf-8", "نامه\u200cها"),
        ("utf-8", "utf-8", "\U0001f469\u200d\U0001f4bb \U0001fae9 \U0001f3f4\U000e0067\U000e007f"),
        ("UTF-8*de", "utf-8", "Grüße"),
        ("iso-8859-8-i", "iso8859-8", "שלום"),
        ("windows-874", "cp874", "ใบแจ้งหนี้"),
        ("gb2312", "gbk", "會議 镕"),
        ("ISO-8859-1", "cp1252", "“5 €” à payer"),
        ("ks_c_5601-1987", "cp949", "똠양꿍 주문"),
        ("x-sjis", "cp932", "①請求書"),
        ("iso-2022-jp", "iso2022_jp_ext", "ｾｰﾙ案内"),
        ("unknown-8bit", "utf-8", "Grüße"),
        ("zlib", "cp1252", "Grüße"),
    ],
)
def test_encoded_subject_is_decoded_in_common_charsets(label: str, codec: str, text: str) -> None:
    assert subject(word(label, text.encode(codec))) == text


def test_malformed_encoded_words_are_decoded_leniently() -> None:
    data = "发票通知".encode("gbk")
    assert subject(word("gb2312", data[:3]) + b"\r\n\t " + word("GB2312", data[3:])) == "发票通知"
    assert subject(b" ".join(word("iso-2022-jp", part.encode("iso2022_jp")) for part in ("請求", "書"))) == "請求書"
    assert subject(b"=?utf-8?B?R3LDvA?==?latin1?q?=DFe an_alle?= !") == "Grüße an alle !"


@pytest.mark.parametrize(("label", "text"), [("iso-8859-1", "Frösche"), ("utf-8", "Frösche"), ("koi8-r", "Счёт")])
def test_raw_bytes_in_an_encoded_word_are_read_in_its_charset(label: str, text: str) -> None:
    encoded = f"=?{label}?Q?2_{text}=21?=".encode(label)
    assert subject("Grüße: ".encode() + encoded + " €".encode()) == f"Grüße: 2 {text}! €"


def test_windows_specific_japanese_characters_are_decoded() -> None:
    jis = b"\x2d\x62\x2d\x21\x7c\x62\x2f\x21\x3d\x71"  # The fourth character is unassigned.
    assert subject(word("ISO-2022-JP", b"\x1b$B" + jis + b"\x1b(B-b")) == "№①髙\ufffd書-b"
    assert subject(word("EUC-JP", bytes(byte | 0x80 for byte in jis) + b"-b")) == "№①髙\ufffd書-b"
    assert subject(word("ISO-2022-JP", b"\xffab\x1b$B\x2d")) == "\ufffdab\ufffd"


def test_charset_of_an_unencoded_header_is_detected() -> None:
    russian = b'Content-Type: text/plain;\r\n charset="koi8-r"'
    assert subject("Счёт".encode(), russian) == "Счёт"
    assert subject("Счёт".encode("koi8-r"), russian) == "Счёт"
    assert subject("Grüße".encode("latin-1")) == "Grüße"


def test_terminal_and_bidi_control_characters_are_escaped() -> None:
    shown = subject(word("utf-8", "a\x1b[2J\x9b\r\n\u202efdp\u2067\u2028\tb\u200f".encode()))
    assert shown == r"a\x1b[2J\x9b\r\n\u202efdp\u2067\u2028 b"


@pytest.mark.parametrize(
    ("field", "malware"),
    [
        ("X-Virus-Status: Infected (Test.Sample-1)", True),
        ("x-virus: Test.Sample-1", True),
        ("X-Virus: Infected, Test.Sample-1", True),
        ("X-Spamd-Result: JUST_EICAR(0.00)[Test.Sample-1]", True),
        ("X-Virus: Clean.Looking.Name", True),
        ("X-Amavis-Alert: INFECTED, message contains virus: Test.Sample-1", True),
        ("X-Spam-Virus: Yes (Test.Sample-1)", True),
        ("X-Example-MailScanner: Found to be infected", True),
        ("X-Amavis-Alert: BANNED, message contains .exe", False),
        ("X-Spam-Status: Yes, score=9.1 required=5.0 tests=BAYES_99", False),
        ("X-Spamd-Result: [7.00 / 15.00]; CLAM_VIRUS_FAIL(0.00)[timeout]", False),
        ("X-Spam: Yes", False),
    ],
)
def test_content_filter_verdict_is_parsed_from_the_headers(field: str, malware: bool) -> None:
    assert read_verdict(f"Subject: Hello\r\n{field}\r\n\r\nX-Virus: only in the body".encode()) == (field, malware)


@pytest.mark.parametrize("flag", ["X-Spam: Yes", "X-Spam-Flag: YES", "X-Rspamd-Action: add header"])
@pytest.mark.parametrize(
    ("score", "shown"),
    [
        ("X-Spamd-Result: default: False [7.27 / 15.00]", "X-Spamd-Result: [7.27 / 15.00]"),
        ("X-Spam-Score: 7.27", "X-Spam-Score: 7.27"),
    ],
)
def test_quarantine_reason_includes_the_spam_score(flag: str, score: str, shown: str) -> None:
    for fields in permutations([flag, f"{score};\r\n\tARC_NA(0.00)[]"]):
        assert read_verdict("\r\n".join(fields).encode()) == (f"{flag}; {shown}", False)


def test_virus_name_is_extracted_from_the_scanner_header() -> None:
    rspamd = b"X-Spamd-Result: default: True [20.0 / 15.0];\r\n\tARC_NA(0.00)[];\r\n\tCLAM_VIRUS(20.00)[Test.Sample]"
    amavis = b"X-Spam-Status: Yes, score=8\r\n tests=[AV:Test.Phish.7=6, HTML_MESSAGE=0.001]"
    assert read_verdict(rspamd) == ("X-Spamd-Result: CLAM_VIRUS(20.00)[Test.Sample]", True)
    assert read_verdict(amavis) == ("X-Spam-Status: AV:Test.Phish.7", True)


@pytest.mark.parametrize("name", ["X-Spamd-Result", "X-Rspamd-Report", "X-Spam-Status"])
@pytest.mark.parametrize(
    "symbol",
    [
        "DMARC_NA(0.00)[lists.clamav.example]",
        "FORGED_SENDER(0.30)[billing@shop.example,\r\n\tanti_virus@shop.example]",
        "R_DKIM_ALLOW(-0.20) [shop.example:s=clamav]",
        f"RCPT_MAILCOW_DOMAIN(0.00)[{'shop.example,' * 50}av:shop.example]",
    ],
    ids=["domain", "folded", "space", "long"],
)
def test_addresses_in_the_options_of_a_symbol_are_no_malware_finding(name: str, symbol: str) -> None:
    assert not read_verdict(f"{name}: {symbol}; ARC_NA(0.00)[]".encode()).malware
    virus = "CLAM_VIRUS(0.00)[Test.Sample]"
    for symbols in permutations([symbol, virus]):
        assert read_verdict(f"{name}: {'; '.join(symbols)}".encode()) == (f"{name}: {virus}", True)


@pytest.mark.parametrize("options", ["[a[b]", "[a]b]", "[a](1)[b]", "[a(1)[b]", "[truncated", "[a](1)["])
@pytest.mark.parametrize("virus", ["CLAM_VIRUS(0.00)[Test.Sample]", "VIRUS_FOUND(9.00)[]", "CLAM_VIRUS(0.00)"])
def test_brackets_in_an_address_cannot_hide_a_malware_finding(options: str, virus: str) -> None:
    assert read_verdict(f"X-Spamd-Result: FORGED_SENDER(0.30){options}; {virus}; ARC_NA(0.00)[]".encode()).malware


def test_forged_header_cannot_mark_infected_mail_as_clean() -> None:
    harmless = [b"X-Virus-Status: Clean", b"X-Virus: Clean", b"X-Spam-Status: No, score=-5"]
    assert read_verdict(b"\r\n".join(harmless)) == ("", False)
    for fields in permutations([*harmless, b"X-Spam: Yes", b"X-Virus-Status: Infected (A)"]):
        assert read_verdict(b"\r\n".join(fields)) == ("X-Virus-Status: Infected (A)", True)
