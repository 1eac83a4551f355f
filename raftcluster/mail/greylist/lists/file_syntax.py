"""Parser for list files.

It reads the lists of postgrey and sqlgrey, plain lists of networks, and Postfix's access, CIDR and regular-expression
tables, all with one grammar:

    pattern [action] [# comment]

A line that would mean something different here than in its original program is skipped, with a reason, because guessing
could exempt mail that the file rejects. A line that merely matches different mail here is imported with a warning (see
`pitfalls`). A line may also be a spreadsheet's row (see `spreadsheet_rows`).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from ipaddress import ip_network
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.internal.arguments import to_networks
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.lists.networks import is_plain_network
from raftcluster.mail.greylist.lists.patterns import check_matches_mail, to_ascii, to_pattern
from raftcluster.mail.greylist.lists.pitfalls import list_warning
from raftcluster.mail.greylist.lists.spreadsheet_rows import Row, further_pattern, read_row, unknown_actions

ABOUT: Final = (rules.CLIENT, rules.SENDER, rules.RECIPIENT)

Entries = dict[tuple[str, str, str], tuple[str, str]]
"""Maps the (list, kind, pattern) of each entry to its (effect, comment)."""

_LINE: Final = re.compile(
    r"""(?P<pattern> /\S+/[a-zA-Z]*(?=[\s#;]|$) | [0-9a-fA-F.:]++ [ \t]*+ - [ \t]++ [^\s#;]+ | [^\s#;]+ )
        (?P<action> [^#;]* )
        (?: [#;] (?P<comment>.*) )?""",
    re.VERBOSE,
)
_CONTINUATION: Final = re.compile(
    r"\s+(ok|dunno|reject|defer|discard|hold|warn|info|filter|prepend|redirect|bcc|permit"
    r"|\w*grey\w*|\w+_\w+|[45]\d\d)(?=\s|$)",
    re.IGNORECASE,
)
"""Matches an indented line that continues the previous one, as in Postfix.

Other programs ignore indentation, so a line counts as a continuation only if it starts with an action.
"""
_CONTINUED_CHARACTERS: Final = 4 * rules.PATTERN_BYTES
"""Number of characters kept of a continued line: enough for its pattern and the start of its action."""
_GREYLISTING: Final = re.compile(r"(check_|do_)?(gr[ae]ylist(ing)?|postgrey|sqlgrey)|check_policy_service\s.*")
_INVISIBLE: Final = re.compile("[\xad\u200b\u200e\u200f\u2060]")
"""Invisible characters that come with text copied from web pages."""
_NUMERIC: Final = re.compile(r"\[?[0-9][0-9.*/\]-]*|.*:.*")
_OCTET: Final = r"(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_OCTETS: Final = re.compile(rf"({_OCTET}(?:\.{_OCTET}){{0,3}})(?:\.|(?:\.\*)*)")
_GROUPS: Final = re.compile(r"[0-9a-f]{1,4}(?::[0-9a-f]{1,4}){1,6}")
_DOMAIN: Final = re.compile(r"(?!.{254})(?>(?:[a-z0-9_-]{1,63}+\.)*)[a-z][a-z0-9_-]{0,62}")
_TITLE_WARNING: Final = "this single word is taken as a top-level domain; if it is a title, put # before it"
_ROW_REMEDY: Final = "write one pattern per line, OK or greylist as its action, and # before a comment"
_HINTS: Final = {
    rules.CLIENT: ("client", "cidr"),
    rules.SENDER: ("sender",),
    rules.RECIPIENT: ("recipient", "rcpt"),
}


class SkippedLine(NamedTuple):
    """A line of a file that was skipped or caused a warning, with the reason."""

    line: int
    text: str
    why: str


def guess_about(file_name: str, text: str) -> str:
    """Infer from a file's name which part of a mail its patterns apply to. The default is the client.

    Raises `Rejected` if the name suggests more than one part, or if it suggests none and the file contains mail
    addresses.
    """
    named = [about for about, hints in _HINTS.items() if any(hint in file_name.lower() for hint in hints)]
    if len(named) == 1:
        return named[0]
    if named or re.search(r"^[ \t]*[^\s#;@]*@", text, re.MULTILINE):
        raise Rejected(
            f"{file_name} may be about senders or about recipients",
            subject="about",
            remedy="give --about sender, recipient or client",
        )
    return rules.CLIENT


def parse(
    text: str,
    about: str,
    effect: str,
    on_warning: Callable[[SkippedLine], None] = lambda line: None,
    on_doubt: Callable[[tuple[tuple[str, str, str], str]], None] = lambda entry: None,
) -> tuple[Entries, list[SkippedLine]]:
    """Return the entries of a file, and the lines that were skipped.

    `effect` applies to lines without an action. `on_doubt` gets the key and the effect of each entry that was skipped
    only because its line may mean further entries. Raises `Rejected` if there are too many entries or skipped lines.
    """
    entries: Entries = {}
    skipped: list[SkippedLine] = []
    rows: dict[int, Row] = {}
    unnamed: dict[int, str] = {}  # Rows that were accepted and have no warning so far.
    conditions = 0
    expressions = 0
    which = rules.list_of(effect)
    plain = (effect, "")
    for number, line in _lines(text):
        if len(entries) > limits.LIST_FILES_ENTRIES or len(skipped) > limits.LIST_FILES_ENTRIES:
            fault = f"the file has more than {limits.LIST_FILES_ENTRIES} entries, or as many other lines"
            raise Rejected(fault, subject=f"line {number}", remedy="shorten it")
        kind = None if conditions or not ("." in line or ":" in line) else _plain_kind(line, about)
        if kind and entries.setdefault((which, kind, line), plain) == plain:
            continue
        if row := read_row(line):
            rows[number] = row
        written, action, comment = _split(line, row)
        try:
            keyword = written.lower()
            if conditions or keyword in ("if", "endif"):
                conditions = max(0, conditions + (keyword == "if") - (keyword == "endif"))
                raise Rejected("conditions are not supported", remedy="write the entries without if and endif")
            if row and row.action_column is None:
                is_postfix_table = row.separator == "\t" and row.notes == [action.strip()]
                if not _is_entry(written, action, about):
                    written, action, comment = row.pattern, "", ";".join(filter(None, row.cells))
                elif is_postfix_table or written.removesuffix(",") != row.pattern:
                    row = None  # The separator is only white space, or is a part of the pattern.
            own = _effect(action.strip().lower(), effect) if action else effect
            has_action = bool(action.strip())
            if row and (why := row.action_doubt(has_action=has_action, is_allowed=own in (rules.ALLOW, rules.OPT_OUT))):
                raise Rejected(why, remedy=_ROW_REMEDY)
            why = row.pattern_doubt(has_action=has_action) if row else further_pattern(written, line[len(written) :])
            if why:
                with suppress(Rejected):
                    for kind, pattern in to_patterns(written, about):
                        on_doubt(((rules.list_of(own), kind, pattern), own))
                raise Rejected(why, remedy=_ROW_REMEDY)
            doubt = _warning(row, written, has_action=has_action)
            for kind, pattern in _new_patterns(written, about):
                expressions += (is_expression := rules.is_expression(pattern))
                if is_expression and expressions > limits.LIST_EXPRESSIONS:
                    raise Rejected(
                        f"a file may have at most {limits.LIST_EXPRESSIONS} regular expressions", remedy="use domains"
                    )
                first, _ = entries.setdefault((rules.list_of(own), kind, pattern), (own, comment and _comment(comment)))
                if first != own:
                    raise Rejected(f"an earlier line says {first}", remedy="remove one of them")
                if (is_expression or kind == rules.SENDER) and (
                    why := list_warning(kind, pattern if is_expression else _unquote(written))
                ):
                    on_warning(SkippedLine(number, line[: rules.PATTERN_BYTES], why))
        except Rejected as error:
            skipped.append(SkippedLine(number, line[: rules.PATTERN_BYTES], str(error)))
            continue
        if doubt:
            on_warning(SkippedLine(number, line[: rules.PATTERN_BYTES], doubt))
        elif row and not action.strip():
            unnamed[number] = line[: rules.PATTERN_BYTES]
    for number, doubt in unknown_actions(rows):
        if number in unnamed:
            on_warning(SkippedLine(number, unnamed[number], doubt))
    return entries, skipped


def to_patterns(written: str, about: str) -> list[tuple[str, str]]:
    """Parse a pattern as written in a file, and return its (kind, normal form) pairs. Raises `Rejected`.

    An address range results in one pair for each of its networks, and any other pattern in a single pair.
    """
    networks = to_networks(written) if about == rules.CLIENT and "-" in written else []
    return [(rules.CLIENT, to_pattern(rules.CLIENT, each)) for each in networks] or [_pattern(written, about)]


def _split(line: str, row: Row | None) -> tuple[str, ...]:
    """Return the pattern, the action and the comment of a line."""
    if row is not None and row.action_column is not None:
        notes = [cell for column, cell in enumerate(row.cells) if cell and column != row.action_column]
        return row.pattern, row.cells[row.action_column], ";".join(notes)
    found = _LINE.fullmatch(line)
    assert found is not None, "the grammar covers every line that is no comment"
    return found.groups("")


def _is_entry(written: str, action: str, about: str) -> bool:
    """Return True if the pattern and the action are valid as they stand, with any commas in them."""
    try:
        _effect(action.strip().lower(), rules.ALLOW)
        _new_patterns(written, about)
    except Rejected:
        return False
    return True


def _new_patterns(written: str, about: str) -> list[tuple[str, str]]:
    """Like `to_patterns`, but also reject a pattern that would match no ordinary mail."""
    patterns = to_patterns(written, about)
    for kind, pattern in patterns:
        check_matches_mail(kind, pattern)
    return patterns


def _warning(row: Row | None, written: str, *, has_action: bool) -> str:
    """Return a warning for a line that is imported, or an empty string."""
    if not has_action and _may_be_title(written):
        return _TITLE_WARNING
    return row.warning(has_action=has_action) if row else ""


def _may_be_title(written: str) -> bool:
    """Return True for a single word that may be a heading rather than a top-level domain.

    Two-letter words, `unknown` and `localhost` do not count.
    """
    word = _unquote(written).lower()
    return bool(re.fullmatch(r"[^\W\d][\w-]{2,}", word)) and word not in ("unknown", "localhost")


def _lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the number and the text of each line, joined with its continuations. Skip comments and empty lines."""
    begun = 0
    pending = ""
    for number, line in enumerate((text if text.isascii() else _INVISIBLE.sub("", text)).split("\n"), 1):
        stripped = line.strip()
        if not stripped.strip(",") or stripped[0] in "#;":  # A spreadsheet writes an empty row as its separators.
            continue
        if pending and line[0].isspace() and _CONTINUATION.match(line):
            pending = f"{pending[:_CONTINUED_CHARACTERS].partition('#')[0]} {stripped}"
            continue
        if pending:
            yield begun, pending
        begun = number
        pending = stripped
    if pending:
        yield begun, pending


def _effect(action: str, default: str) -> str:
    """Return the effect that corresponds to an action in a Postfix table, or `default` if the action is empty.

    Raises `Rejected` for an action that has no equivalent.
    """
    if not action:
        return default
    if action.split()[0] == "ok" or action in ("permit", "allow", "whitelist", rules.OPT_OUT):
        return rules.OPT_OUT if default in rules.OPTS else rules.ALLOW
    if _GREYLISTING.fullmatch(action) or action == rules.OPT_IN:
        return rules.OPT_IN if default in rules.OPTS else rules.GREYLIST
    if action == "dunno":
        raise Rejected("DUNNO decides nothing", remedy="for an exception to a wider line write OK or greylist")
    raise Rejected(
        f"{action!r:.40} after the pattern is not OK, permit or greylist",
        remedy="write one entry per line and # before a comment; leave other actions to Postfix",
    )


def _plain_kind(text: str, about: str) -> str | None:
    """Return the kind of a domain or network that is already in normal form, or None for anything else.

    This is the fast path for most lines of a long list.
    """
    if about != rules.CLIENT:
        return f"{about}-domain" if _DOMAIN.fullmatch(text) else None
    if "/" in text:
        return rules.CLIENT if is_plain_network(text) else None
    return rules.CLIENT_NAME if _DOMAIN.fullmatch(text) else None


def _pattern(written: str, about: str) -> tuple[str, str]:
    """Return the kind and the normal form of a single pattern. Raises `Rejected` if it is invalid."""
    is_client = about == rules.CLIENT
    domain_kind = rules.CLIENT_NAME if is_client else f"{about}-domain"
    if kind := _plain_kind(written, about):
        return kind, written
    if written.startswith("!"):
        raise Rejected("negation is not supported", remedy="write the exception as an entry with the opposite effect")
    if written.startswith("/"):
        if not rules.is_expression(expression := written.removesuffix("i")):
            raise Rejected("a regular expression must be written /.../, without spaces and with no flag other than i")
        kind = rules.CLIENT_NAME if is_client else about
        return kind, to_pattern(kind, expression)
    written = _unquote(written)
    if "@" in written or written == "<>":
        if is_client:
            raise Rejected("a mail address is not a client", remedy="import it with --about sender or recipient")
        if not written.startswith(("@", "*@")):
            return about, to_pattern(about, to_ascii(to_pattern(about, written)))
        written = written.partition("@")[2]
    elif written == rules.EVERYBODY or _NUMERIC.fullmatch(written):
        if not is_client:
            raise Rejected(f"it is neither a {about} nor a domain", remedy="import networks with --about client")
        return rules.CLIENT, _network(written)
    domain = to_ascii(rules.normal_pattern(domain_kind, written))
    if not _DOMAIN.fullmatch(domain):
        raise Rejected("it is not a domain", remedy="write it as in example.org, or a regular expression as /.../")
    return domain_kind, domain


def _unquote(written: str) -> str:
    """Remove a trailing comma, and the quotes or angle brackets around a pattern."""
    written = written.removesuffix(",")
    ends = written[:1] + written[-1:]
    return written[1:-1] if ends in ('""', "''") or (ends == "<>" and "@" in written) else written


def _network(written: str) -> str:
    """Return the normal form of an address, a partial address such as `192.0.2`, or a network."""
    if found := _OCTETS.fullmatch(written):
        octets = found[1].count(".") + 1
        return f"{found[1]}{'.0' * (4 - octets)}/{8 * octets}"
    written = written.lower().replace("[", "").replace("]", "").removeprefix("ipv6:")
    if _GROUPS.fullmatch(written):
        written = f"{written}::/{16 * (written.count(':') + 1)}"
    try:
        network = ip_network(written, strict=False)  # As in postgrey, 192.0.2.7/24 means the whole network.
    except ValueError:
        return to_pattern(rules.CLIENT, written)
    if not network.prefixlen:  # 192.0.2.7/0 is a typo, and must not exempt everybody.
        return to_pattern(rules.CLIENT, written)
    normal = str(network)
    return to_pattern(rules.CLIENT, normal) if normal.startswith("::ffff:") or "%" in normal else normal


def _comment(written: str) -> str:
    comment = " ".join(written.split())[: rules.COMMENT_CHARACTERS]
    return comment if rules.is_printable(comment) else "".join(filter(rules.is_printable, comment))
