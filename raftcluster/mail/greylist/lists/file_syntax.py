"""Parser for list files.

It reads the lists of postgrey and sqlgrey, plain lists of networks, and Postfix's access, CIDR and regular-expression
tables, all with one grammar:

    pattern [action] [# comment]

It also reads a sheet, whose header names the columns `pattern`, `action` and `comment`.

A line that is unclear, or would mean something different here than in its original program, is skipped with a reason,
because guessing could exempt mail that the file rejects. A line that merely matches different mail here is imported
with a warning (see `pitfalls`).
"""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_network
from itertools import islice
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.internal.arguments import to_networks
from raftcluster.internal.limits import NAME_BYTES
from raftcluster.internal.sheets import Sheet, split_cells
from raftcluster.internal.text_files import REPLACEMENT, not_text
from raftcluster.mail.greylist import limits
from raftcluster.mail.greylist.lists import rules
from raftcluster.mail.greylist.lists.networks import is_plain_network
from raftcluster.mail.greylist.lists.patterns import check_matches_mail, to_ascii, to_network, to_pattern
from raftcluster.mail.greylist.lists.pitfalls import list_warning

ABOUT: Final = (rules.CLIENT, rules.SENDER, rules.RECIPIENT)

Entries = dict[tuple[str, str, str], tuple[str, str]]
"""Maps the (list, kind, pattern) of each entry to its (effect, comment)."""

_LINE: Final = re.compile(
    r"""(?P<pattern> /\S+/[a-zA-Z]*(?=[\s#;,]|$)
                   | [0-9a-fA-F.:]++ [ \t]*+ - [ \t]++ [^\s#;,]+            # 192.0.2.3 - 192.0.2.7
                   | "(?:[^"\\]|\\.)*+" @ [^\s#;,]*                         # "odd user"@example.org
                   | [^\s#;,@]*+ (?<=[-._=]) \# [^\s;,@]*+ @ [^\s#;,]*      # bounce-#@example.org
                   | [^\s#;,]* )
        (?P<gap> [\s;,]* ) (?P<action> [^#]* ) (?: \# (?P<comment>.*) )?""",
    re.VERBOSE,
)
_POSTFIX_ACTION: Final = re.compile(
    r"(?:dunno|reject|defer|discard|hold|warn|info|filter|prepend|redirect|bcc|(?!\w*grey)\w+_\w+|[45]\d\d)(?=\s|$)",
    re.IGNORECASE,
)
"""Matches an action of Postfix that has no equivalent here."""
_VERDICT: Final = re.compile(
    r"\b(?:(?:dunno|reject|defer|discard|hold|block|deny|blacklist|permit|allow|whitelist)(?:ed|_\w+)?"
    r"|ok|gr[ae]ylist\w*|opt-\w+|check_\w+)\b",
    re.IGNORECASE,
)
"""Matches a word that says what to do with mail. In a column that would be ignored, it makes a sheet ambiguous."""
_CONTINUATION: Final = re.compile(rf"\s+(?:(?:ok|permit|\w*grey\w*)(?=\s|$)|{_POSTFIX_ACTION.pattern})", re.IGNORECASE)
"""Matches an indented line that continues the previous one, as in Postfix.

Other programs ignore indentation, so a line counts as a continuation only if it starts with an action.
"""
_NO_ENTRY: Final = re.compile(r""""?#|;\s[^;]*$|[\s,;"]*$""")
"""Matches a comment or an empty row. In `;a;b`, the first cell is empty."""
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
_PLAIN_DOMAIN: Final = re.compile(r"(?![0-9]++\.[0-9x])(?:[a-z0-9_-]{1,63}+\.)*+[a-z][a-z0-9_-]{0,62}+")
"""Matches a domain of any length that cannot be a misspelled network, such as `192.0.2.x`."""
_WORD: Final = re.compile(r"(?!(?i:unknown|localhost)$)[^.@:/*<]+")
"""Matches a pattern that may as well be a title or the number of a row."""
_CLIENT_TITLES: Final = (
    "client|clientip|clientaddress|clientname|ip|ipaddress|ipv4|ipv6|iprange|network|subnet|cidr|host|hostname|server"
)
_MAIL_TITLES: Final = "email|emailaddress|mail|mailaddress|mailbox"
_PATTERN_TITLES: Final = {
    rules.CLIENT: f"{_CLIENT_TITLES}|domain|domainname|address sender|senderdomain|recipient|{_MAIL_TITLES}",
    rules.SENDER: f"sender|senderaddress|senderdomain|from {_MAIL_TITLES}|domain|domainname address",
    rules.RECIPIENT: f"recipient|recipientaddress|recipientdomain|rcpt {_MAIL_TITLES}|domain|domainname address",
}
_OTHER_TITLES: Final = {
    "netmask": "netmask|mask|subnetmask|prefix|prefixlength",
    "action": "action effect policy",
    "comment": "comment comments note notes remark remarks description reason",
}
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
    """Infer which part of a mail a file's patterns apply to, from its name or its header. The default is the client.

    Raises `Rejected` if the name suggests more than one part, or if nothing suggests one and the file contains mail
    addresses.
    """
    named = _named_in(file_name)
    has_addresses = False
    if not named:
        sheet = _find_header(text.split("\n"), file_name, rules.CLIENT)
        if sheet.header_line:
            place = sheet.columns.index("pattern")
            named = _named_in(sheet.titles[place])
            has_addresses = "@" in text and any("@" in "".join(row[place : place + 1]) for _, _, row in sheet.rows())
        else:
            has_addresses = bool(re.search(r"^[ \t]*[^\s#;,@]*@", text, re.MULTILINE))
    if len(named) == 1:
        return named[0]
    if named or has_addresses:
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
    on_unread: Callable[[tuple[str, str]], None] = lambda line: None,
    name: str = "the list",
) -> tuple[Entries, list[SkippedLine]]:
    """Return the entries of the file `name`, and the lines that were skipped.

    `effect` applies to lines without an action. `on_unread` gets the pattern and the text of each skipped line that may
    stand for an entry, unlike a line with REJECT. Raises `Rejected` if the file is an ambiguous sheet, if a pattern is
    not text, or if there are too many entries or skipped lines.
    """
    lines = (text if text.isascii() else _INVISIBLE.sub("", text)).split("\n")
    sheet = _find_header(lines, name, about)
    above = sheet.header_line or int(lines[0][:-1] == "sep=")
    rows = _rows(sheet, effect, on_warning) if len(sheet.columns) > 1 else _lines(lines, above)
    entries: Entries = {}
    skipped: list[SkippedLine] = []
    lacks_header: Rejected | None = None
    separated = 0
    conditions = 0
    expressions = 0
    which = rules.list_of(effect)
    plain = (effect, "")
    most = limits.LIST_FILES_ENTRIES
    for number, line, cells in rows:
        if len(entries) > most or len(skipped) > most:
            fault = f"the file has more than {most} entries, or as many other lines"
            raise Rejected(fault, subject=f"line {number}", remedy="shorten it")
        kind = None if cells or conditions or not ("." in line or ":" in line) else _plain_kind(line, about)
        if kind and entries.setdefault((which, kind, line), plain) == plain:
            continue
        written = action = ""
        shown = line[: rules.PATTERN_BYTES]
        try:
            if cells:
                written, action, comment = _from_row(sheet.by_column(cells))
            else:
                written, separator, action, comment = _split(line, effect)
                if conditions or written.lower() in ("if", "endif"):
                    conditions = max(0, conditions + (written.lower() == "if") - (written.lower() == "endif"))
                    raise Rejected("conditions are not supported", remedy="write the entries without if and endif")
                separated += bool(separator)
                if separator and not (written and _is_action(action)):
                    action = ""
                    problem, remedy = "it has cells, but no header says what they are", _header_remedy(line, separator)
                    lacks_header = lacks_header or sheet.error(number, problem, remedy)
                    raise Rejected(problem, remedy=remedy)
            own = _effect(action.lower(), effect) if action else effect
            if cells or not action:
                _refuse_single_word(_unquote(written))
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
                    on_warning(SkippedLine(number, shown, why))
        except Rejected as error:
            skipped.append(SkippedLine(number, shown, str(error)))
            if not (conditions or written.lower() == "endif" or written[:1] == "!" or _POSTFIX_ACTION.match(action)):
                on_unread((written, shown))
        if REPLACEMENT in written:
            raise not_text(name, number)
    if lacks_header and 2 * separated >= len(entries) + len(skipped):  # Otherwise it is a list with a few wrong lines.
        raise lacks_header
    return entries, skipped


def possible_patterns(unread: Iterable[tuple[str, str]], about: str) -> set[tuple[str, str]] | None:
    """Return each (kind, pattern) that the lines from `on_unread` may stand for, or None if that could be any."""
    found: set[tuple[str, str]] = set()
    for written, line in unread:
        try:
            found.update(_new_patterns(written, about))
        except Rejected:
            return None
        for word in re.findall(r'[^\s,;()"]+', line):
            with suppress(Rejected):
                found.update(to_patterns(word, about))
    return found


def to_patterns(written: str, about: str) -> list[tuple[str, str]]:
    """Parse a pattern as written in a file, and return its (kind, normal form) pairs. Raises `Rejected`.

    An address range results in one pair for each of its networks, and any other pattern in a single pair.
    """
    networks = to_networks(written) if about == rules.CLIENT and "-" in written else []
    return [(rules.CLIENT, to_pattern(rules.CLIENT, each)) for each in networks] or [_pattern(written, about)]


def _named_in(name: str) -> list[str]:
    return [about for about, hints in _HINTS.items() if any(hint in name.lower() for hint in hints)]


def _find_header(lines: list[str], name: str, about: str) -> Sheet:
    titles = {"pattern": f"pattern entry|{_PATTERN_TITLES[about]}", **_OTHER_TITLES}
    return Sheet(lines, name, titles, ["pattern"], _is_entry)


def _is_entry(cells: list[str]) -> bool:
    """Return True for cells that have a pattern, or a top-level domain and its action."""
    has_action = len(cells) == 2 and cells[0].islower() and _is_verdict(cells[1])
    return has_action or any(_is_pattern(cell.split()[0]) for cell in cells)


def _is_verdict(cell: str) -> bool:
    """Return True for a cell such as `blocked` or `REJECT spam`, but not for `Block & Sons`."""
    found = _VERDICT.match(cell)
    return found is not None and (found[0] == cell or found[0].isupper())


def _is_pattern(word: str) -> bool:
    """Return True if a word is a pattern for any part of a mail, and could not be a title."""
    for about in (rules.CLIENT, rules.SENDER):
        with suppress(Rejected):
            return bool(to_patterns(word, about)) and not _WORD.fullmatch(word.rstrip("."))
    return False


def _rows(sheet: Sheet, effect: str, on_warning: Callable[[SkippedLine], None]) -> Iterator[tuple[int, str, list[str]]]:
    """Yield the rows of a sheet. Raises `Rejected` if its actions seem to be in a column that would be ignored."""
    ignored = [] if "action" in sheet.columns else [at for at, column in enumerate(sheet.columns) if not column]

    def check(number: int, cells: list[str]) -> None:
        for at, cell in enumerate(cells):
            is_overlooked = at in ignored and _is_verdict(cell)
            if is_overlooked and not (_is_action(cell) and _effect(cell.lower(), effect) == effect):
                problem = f"{cell!r:.40} may be an action, but no column has the title action"
                raise sheet.error(number, problem, f"give that title to column {at + 1}, or to an empty one")

    if ignored and sheet.ignored_titles:
        check(sheet.header_line, sheet.titles)
        why = f"these columns are ignored; as no column has the title action, all rows get the effect {effect}"
        on_warning(SkippedLine(sheet.header_line, ", ".join(sheet.ignored_titles)[: rules.PATTERN_BYTES], why))
    for number, line, cells in sheet.rows():
        check(number, cells)
        yield number, line, cells


def _from_row(row: dict[str, str]) -> tuple[str, str, str]:
    """Return the pattern, the action and the comment of a sheet's row."""
    if not (written := row.get("pattern")):
        raise Rejected("it has no pattern", remedy="fill it in, or delete the row")
    if (netmask := row.get("netmask", "").removeprefix("/")) and not written.endswith(f"/{netmask}"):
        written = f"{written}/{netmask}"
    return written, row.get("action", "").partition("#")[0].strip(), row.get("comment", "")


def _split(line: str, effect: str) -> tuple[str, str, str, str]:
    """Return the pattern of a line, the comma or semicolon after it if there is one, the action and the comment."""
    found = _LINE.fullmatch(line)
    assert found is not None, "the grammar covers every line that is no comment"
    written, gap, action, comment = found.groups("")
    separator = gap.strip()[:1]
    action = action.strip().strip(' \t,;"')
    # Published blocklists have lines such as `192.0.2.0/24 ; SBL123`. With this effect, such a line exempts nobody.
    if effect == rules.GREYLIST and gap == " ; " and ";" not in action and not _is_action(action):
        return written, "", "", action
    return written, separator, action, comment


def _is_action(cell: str) -> bool:
    """Return True for a single cell that is empty, or is an action that has an equivalent here."""
    try:
        _effect(cell.lower(), rules.ALLOW)
    except Rejected:
        return False
    return "," not in cell and ";" not in cell


def _header_remedy(line: str, separator: str) -> str:
    """Suggest a header that fits a row."""
    titles: list[str] = []
    for cell in split_cells(line, separator):
        title = "pattern" if _is_pattern(cell) else "action" if _is_verdict(cell) else "comment"
        titles.append(title if cell and title not in titles else "other")
    header = separator.join(titles if "pattern" in titles else ["pattern", "action", "comment"])
    return f"write one entry per line and # before a comment, or begin the file with a header such as {header}"


def _refuse_single_word(written: str) -> None:
    """Raise `Rejected` for a word such as `id` or `17`, which would match a top-level domain or a whole /8."""
    if _WORD.fullmatch(written):
        meant = f"the network, write {written}.*" if written.isdecimal() else f"the top-level domain, write .{written}"
        raise Rejected("it may be a title or the number of a row", remedy=f"put # before it; for {meant:.100}")


def _new_patterns(written: str, about: str) -> list[tuple[str, str]]:
    """Like `to_patterns`, but also reject a pattern that would match no ordinary mail."""
    patterns = to_patterns(written, about)
    for kind, pattern in patterns:
        check_matches_mail(kind, pattern)
    return patterns


def _lines(lines: list[str], above: int) -> Iterator[tuple[int, str, None]]:
    """Yield each line, joined with its continuations, like a row without cells.

    The first `above` lines, comments and empty lines are skipped.
    """
    begun = 0
    pending = ""
    for number, line in enumerate(islice(lines, above, None), above + 1):
        stripped = line.strip()
        if not stripped or (stripped[0] in '#;,"' and _NO_ENTRY.match(stripped)):
            continue
        if pending and line[0].isspace() and _CONTINUATION.match(line):
            pending = f"{pending[:_CONTINUED_CHARACTERS].partition('#')[0]} {stripped}"
            continue
        if pending:
            yield begun, pending, None
        begun = number
        pending = stripped
    if pending:
        yield begun, pending, None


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
        f"the action {action!r:.40} is not OK, permit or greylist",
        remedy="write one entry per line and # before a comment, or give a sheet a header with the titles pattern, "
        "action and comment; leave other actions to Postfix",
    )


def _plain_kind(text: str, about: str) -> str | None:
    """Return the kind of a domain or network that is already in normal form, or None for anything else.

    This is the fast path for most lines of a long list.
    """
    if "/" in text:
        return rules.CLIENT if about == rules.CLIENT and is_plain_network(text) else None
    if len(text) > NAME_BYTES or not _PLAIN_DOMAIN.fullmatch(text):
        return None
    return rules.CLIENT_NAME if about == rules.CLIENT else f"{about}-domain"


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
        return to_network(found[1])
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
