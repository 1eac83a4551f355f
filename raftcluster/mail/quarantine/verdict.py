"""Determines why a message is held, from the fields that the site's filters have added to its header.

A sender can forge the same fields, and forged fields cannot be distinguished from a filter's. Every field therefore
counts, regardless of its position, and a field that says "clean" never overrides one that says "infected". Forgers can
only make their own mail look worse.
"""

import re
from typing import Final, NamedTuple

from raftcluster.mail.quarantine.headers import header_end
from raftcluster.mail.quarantine.rules import BAN_FIELD, BAN_VALUE

WHY_CHARACTERS: Final = 200
"""Maximum length of the explanation of why a message is held."""
_VALUE_BYTES: Final = 128 * 1024
"""Maximum number of bytes read from one field. By default, Postfix truncates a field at 100 KiB."""


class FilterVerdict(NamedTuple):
    """The filters' verdict on a message."""

    why: str
    """The most severe filter field, with its name and any score. Empty if no known field flags the message."""
    malware: bool
    """True if any field flags the message as malware."""


class _Indicator(NamedTuple):
    """A header field that flags a message. Both patterns ignore case."""

    name: bytes
    value: bytes
    """Pattern to search for in the unfolded value.

    If it has a group, then that group is shown instead of the whole value, and a match without it is skipped.
    """
    is_malware: bool = False
    lacks_score: bool = False
    """Whether the field only says that the mail is spam, so that the score is added from another field."""


_SYMBOL: Final = (
    rb"(?<![\w-])(?:\w{1,40}_VIRUS|VIRUS_FOUND|JUST_EICAR|CLAMAV|AV:[\w./-]{1,100})(?![\w-])"
    rb"(?:\([-\d.]{1,9}\)\[[^]]{1,100}\])?"
)
"""Matches a virus scanner's finding among the symbols of rspamd, SpamAssassin or amavis, but not `CLAM_VIRUS_FAIL`."""
_OPTIONS: Final = rb"\([-\d.]{1,9}\) ?\[[^][]*\]"
"""Matches the score and the options of an rspamd symbol. The options repeat addresses and domains of the mail.

A match ends at the first bracket of either kind, so a sender cannot stretch it over the next symbol.
"""

_INDICATORS: Final = (
    _Indicator(rb"X-Virus-Status", rb"^(?:infected|yes|virus)", is_malware=True),  # ClamAV's milter, and clamassassin
    _Indicator(rb"X-Amavis-Alert", rb"^infected", is_malware=True),
    # rspamd writes the name of the virus, or else words of the site's choice.
    _Indicator(rb"X-Virus", rb"^(?!(?:clean|no|none|ok|false|unknown|failed)(?![\w.-]))\S", is_malware=True),
    _Indicator(rb"X-Spam-Virus|X-Virus-Flag|X-Virus-Found|X-Virus-Infected", rb"^(?:yes|true)", is_malware=True),
    _Indicator(rb"X-[\w-]{0,60}MailScanner", rb"^found to be infected", is_malware=True),
    _Indicator(rb"X-Spamd-Result|X-Spam-Status|X-Rspamd-Report", rb"%b|(%b)" % (_OPTIONS, _SYMBOL), is_malware=True),
    _Indicator(BAN_FIELD, BAN_VALUE),  # Only malware ranks higher, so no other field hides it from `is_ban`.
    _Indicator(rb"X-Spam-Status", rb"^yes"),  # SpamAssassin, amavis and rspamd
    _Indicator(rb"X-Spamd-Result", rb"^\w+: true"),
    _Indicator(rb"X-Rspamd-Action", rb"^(?:add header|rewrite subject|reject|quarantine)", lacks_score=True),
    _Indicator(rb"X-Spam|X-Spam-Flag", rb"^(?:yes|true)", lacks_score=True),
    _Indicator(rb"X-Bogosity|X-DSPAM-Result", rb"^(?:spam|yes)"),
    _Indicator(rb"X-Amavis-Alert", rb"^bad header"),
    # The site may hold mail by its score alone. Rspamd's "default: False" would read as "not spam", but only says that
    # the score is too low for a rejection.
    _Indicator(rb"X-Spamd-Result|X-Spam-Score|X-Rspamd-Score", rb"^(?:\w+: false )?(\D*\d.*)"),
)
"""The fields that flag a message, most severe first. The last one is the score."""

_FIELD: Final = re.compile(
    rb"^(%b)[ \t]*:" % b"|".join(indicator.name for indicator in _INDICATORS), re.IGNORECASE | re.MULTILINE
)
_FIELD_END: Final = re.compile(rb"\n(?![ \t])")
_PATTERNS: Final = [
    (re.compile(indicator.name, re.IGNORECASE), re.compile(indicator.value, re.IGNORECASE)) for indicator in _INDICATORS
]


def read_verdict(message: bytes) -> FilterVerdict:
    """Return the filters' verdict. The whole header is read, so that no amount of padding hides a field."""
    end = header_end(message)
    by_rank: dict[int, bytes] = {}
    for field in _FIELD.finditer(message, 0, end):
        last = min(end, field.end() + _VALUE_BYTES)
        value_end = _FIELD_END.search(message, field.end(), last)
        value = b" ".join(message[field.end() : value_end.start() if value_end else last].split())
        for rank, (name, pattern) in enumerate(_PATTERNS):
            if rank not in by_rank and name.fullmatch(field[1]) and (shown := _finding(pattern, value)):
                by_rank[rank] = field[1] + b": " + shown
                break
    if not by_rank:
        return FilterVerdict("", malware=False)
    rank, why = min(by_rank.items())
    if _INDICATORS[rank].lacks_score and (score := by_rank.get(len(_INDICATORS) - 1)):
        why += b"; " + score.partition(b";")[0]
    return FilterVerdict(why.decode("utf-8", "replace")[:WHY_CHARACTERS], _INDICATORS[rank].is_malware)


def _finding(pattern: re.Pattern[bytes], value: bytes) -> bytes:
    """Return what to show of a field's value, or nothing if the indicator's pattern does not flag it."""
    findings = (match[1] if pattern.groups else value for match in pattern.finditer(value))
    return next(filter(None, findings), b"")
