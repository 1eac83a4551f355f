"""Parser for list files.

It reads the lists of postgrey and sqlgrey, plain lists of networks, and Postfix's access, CIDR and regular-expression
tables, all with one grammar:

    pattern [action] [# comment]

It also reads a sheet. Its patterns are in the column that has patterns, and an action counts in any column. No rule can
tell `192.0.2.7;Partner` from `192.0.2.7;Blocklist`, so only the header or the user can say that a cell is a comment.

A line that is unclear, or would mean something different here than in its original program, is skipped with a reason,
because guessing could exempt mail that the file rejects. A line that merely matches different mail here is imported
with a warning (see `pitfalls`).
"""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from itertools import zip_longest
from typing import Final, NamedTuple

from raftcluster.errors import Rejected
from raftcluster.internal.arguments import to_networks
from raftcluster.internal.limits import NAME_BYTES
from raftcluster.internal.sheets import CLEAR, COMMENT, DATA, NO_ROW, Sheet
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
    re.VERBOSE | re.DOTALL,
)
_POSTFIX_ACTION: Final = re.compile(
    r"(?:dunno|reject|defer|discard|hold|warn|info|filter|prepend|redirect|bcc|(?!\w*grey)\w+_\w+|[45]\d\d)(?=\s|$)",
    re.IGNORECASE,
)
"""Matches an action of Postfix that has no equivalent here, in a place where only an action can be."""
_POSTFIX_CELL: Final = re.compile(
    r"""(?i: (?:dunno|reject|defer|discard) (?:\s|$) | (?:reject|defer|permit|check|warn_if)_ | (?:hold|warn|info)$
           | (?:filter|prepend|redirect|bcc) \s+ \S*[:@] | [45]\d\d \s+ (?:[a-z]|[45]\.\d) ) | (?:HOLD|WARN|INFO)\s""",
    re.VERBOSE,
)
"""Matches such an action in any cell, where `Filter Systems Ltd` or the row number 450 is none."""
_TABLE_LINE: Final = re.compile(r"[^\s#;,]+[ \t]+(?:OK|DUNNO|REJECT|permit)\b[^\t]*\s*(?:#.*)?$")
"""Matches a line that shows a file to be a table of Postfix, where an unknown word is a restriction class."""
_CONTINUATION: Final = re.compile(rf"\s+(?:(?:ok|permit|\w*grey\w*)(?=\s|$)|{_POSTFIX_ACTION.pattern})", re.IGNORECASE)
"""Matches a continued line of Postfix. It must start with an action, because other programs ignore indentation."""
_CONTINUED_CHARACTERS: Final = 4 * rules.PATTERN_BYTES
"""Number of characters kept of a continued line: enough for its pattern and the start of its action."""
_ALLOWING: Final = ("ok", "permit", "allow", "whitelist", rules.OPT_OUT)
_GREYLISTING: Final = re.compile(r"(check_|do_)?(gr[ae]ylist(ing)?|postgrey|sqlgrey)|opt-in|check_policy_service\s.*")
_SPACE: Final = re.compile(r"\s")
_INVISIBLE: Final = re.compile("[\xad\u200b\u200e\u200f\u2060]")
"""Invisible characters that come with text copied from web pages."""
_NUMERIC: Final = re.compile(r"\[?[0-9][0-9.*/\]-]*|.*:.*")
_OCTET: Final = r"(?:25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"
_OCTETS: Final = re.compile(rf"({_OCTET}(?:\.{_OCTET}){{0,3}})(?:\.|(?:\.\*)*)")
_GROUPS: Final = re.compile(r"[0-9a-f]{1,4}(?::[0-9a-f]{1,4}){1,6}")
_DOMAIN: Final = re.compile(r"(?!.{254})(?>(?:[a-z0-9_-]{1,63}+\.)*)[a-z][a-z0-9_-]{0,62}")
_PLAIN_DOMAIN: Final = re.compile(r"(?![0-9]++\.[0-9x])(?:[a-z0-9_-]{1,63}+\.)*+[a-z][a-z0-9_-]{0,62}+")
"""Matches a domain of any length that cannot be a misspelled network, such as `192.0.2.x`."""
_WORD: Final = re.compile(r"(?!(?i:unknown|localhost)$)[^.@:/*<]++")
"""Matches a pattern that may as well be a title or the number of a row."""
_SHORT_NUMBER: Final = re.compile(r"\d+(?:[.:]\d+){1,2}")
"""Matches a partial address that may as well be a date or a time."""
_TITLES: Final = {
    "netmask": "netmask mask subnetmask prefix prefixlength",
    "action": "action effect policy",
    "comment": "comment comments note notes remark remarks description reason",
}
_HINTS: Final = {rules.CLIENT: "client|cidr", rules.SENDER: "sender", rules.RECIPIENT: "recipient|rcpt"}


class SkippedLine(NamedTuple):
    """A line of a file that was skipped or caused a warning, with the reason."""

    line: int
    text: str
    why: str


class Parsed(NamedTuple):
    """What a file says."""

    entries: Entries
    skipped: list[SkippedLine]
    warnings: list[SkippedLine]
    unread: list[tuple[str, str]]
    """The pattern and the text of each skipped line that may stand for an entry, unlike a line with REJECT."""
    unknown: list[str]
    """A description of the first cell that was taken for a comment without a header saying so, if there is one."""


def guess_about(file_name: str, text: str) -> str:
    """Infer which part of a mail a file's patterns apply to, from its name or its header. The default is the client.

    Raises `Rejected` if the name suggests several parts, or if nothing suggests one and a pattern is a mail address.
    """
    name = file_name.lower()
    has_addresses = False
    if not re.search("|".join(_HINTS.values()), name):
        rows = _Rows(text, file_name, "")
        title = "".join(rows.sheet.titles[rows.sheet.place :][:1]).lower()
        name = "" if re.search(r"ip\b", title) or (" " in title and len(rows.sheet.titles) < 2) else title
        has_addresses = "@" in text and any("@" in rows.read(*each)[0] for each in rows if "@" in each[1])
    named = [about for about, hints in _HINTS.items() if re.search(hints, name)]
    if len(named) > 1 or (has_addresses and not named):
        remedy = "give --about sender, recipient or client"
        raise Rejected(f"{file_name} may be about senders or about recipients", subject="about", remedy=remedy)
    return named[0] if named else rules.CLIENT


def parse(text: str, about: str, effect: str, name: str = "the list") -> Parsed:
    """Read the file `name`. `effect` applies to lines without an action.

    Raises `Rejected` if a quote is not closed, if a pattern is not text, or if there are too many entries or lines.
    """
    rows = _Rows(text, name, about)
    sheet = rows.sheet
    entries, skipped, warnings, unread, unknown = parsed = Parsed({}, [], [], [], [])
    if sheet.has_rival:
        why = f"several columns have patterns, and column {sheet.place + 1} is taken; the title pattern picks another"
        warnings.append(SkippedLine(sheet.header_line or sheet.first_line, " ".join(sheet.titles)[:200], why))
    conditions = expressions = 0
    which = rules.list_of(effect)
    plain = (effect, "")
    most = limits.LIST_FILES_ENTRIES
    for number, line in rows:
        if len(entries) > most or len(skipped) > most:
            fault = f"the file has more than {most} entries, or as many other lines"
            raise Rejected(fault, subject=f"line {number}", remedy="shorten it")
        kind = None if sheet.place or conditions or not ("." in line or ":" in line) else _plain_kind(line, about)
        if kind and entries.setdefault((which, kind, line), plain) == plain:
            continue
        written, actions, comment, other = rows.read(number, line)
        shown = line.strip()[: rules.PATTERN_BYTES]
        if REPLACEMENT in written:
            raise not_text(name, number)
        try:
            if conditions or written.lower() in ("if", "endif"):
                conditions = max(0, conditions + (written.lower() == "if") - (written.lower() == "endif"))
                raise Rejected("conditions are not supported", remedy="write the entries without if and endif")
            if sheet.place:
                sheet.check_is_no_comment(line)
            own, *opposite = {_effect(each.lower(), effect) for each in actions} or [effect]
            if opposite:
                raise Rejected("its actions contradict each other", remedy="remove one of them")
            if sheet.has_header or other or not actions:
                _refuse_single_word(_unquote(written))
            for kind, pattern in _new_patterns(written, about):
                expressions += (is_expression := rules.is_expression(pattern))
                if is_expression and expressions > limits.LIST_EXPRESSIONS:
                    fault = f"a file may have at most {limits.LIST_EXPRESSIONS} regular expressions"
                    raise Rejected(fault, remedy="use domains")
                first, _ = entries.setdefault((rules.list_of(own), kind, pattern), (own, comment and _comment(comment)))
                if first != own:
                    raise Rejected(f"an earlier line says {first}", remedy="remove one of them")
                if (is_expression or kind == rules.SENDER) and (
                    why := list_warning(kind, pattern if is_expression else _unquote(written))
                ):
                    warnings.append(SkippedLine(number, shown, why))
            if other and not unknown:
                unknown.append(f"line {number}: {other!r:.60} may be a comment, or say what to do with {written:.80}")
        except Rejected as error:
            skipped.append(SkippedLine(number, shown, str(error)))
            is_foreign = written.lower() == "endif" or written[:1] == "!" or any(map(_POSTFIX_ACTION.match, actions))
            if not (conditions or is_foreign):
                unread.append((written, shown))
    return parsed


def possible_patterns(unread: Iterable[tuple[str, str]], about: str) -> set[tuple[str, str]] | None:
    """Return each (kind, pattern) that the lines in `Parsed.unread` may stand for, or None if that could be any."""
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


class _Rows:
    """The numbered lines of a file, without its titles and comments. It can be iterated once."""

    def __init__(self, text: str, name: str, about: str) -> None:
        lines = (text if text.isascii() else _INVISIBLE.sub("", text)).split("\n")
        titles = {"pattern": f"pattern {about}", **_TITLES}
        self.sheet = sheet = Sheet(lines, name, titles, partial(_weigh, about=about))
        if not (sheet.has_header or sheet.place):
            _join_continuations(lines)
            self.sheet = sheet = Sheet(lines, name, titles, partial(_weigh, about=about))  # `edu` may be an entry now.
        self._lines = enumerate(lines, 1)
        self._is_table = "\t" in text and not sheet.has_header and any(map(_TABLE_LINE.match, lines))
        # One answer of the user can explain a column `action` that says `Accept` throughout, but not a mixed one.
        self._action = at = sheet.columns.get("action", -1) if sheet.has_header else -1
        self._is_mixed = at >= 0 and len({"".join(cells[at : at + 1]) for _, cells in sheet.rows(lines)}) > 1

    def __iter__(self) -> Iterator[tuple[int, str]]:
        sheet = self.sheet
        header = None
        for number, line in self._lines:
            if number > sheet.first_line > 0 and line[:1].isalnum() and line != header:
                yield number, line
            elif number == sheet.header_line and (sheet.first_line or sheet.columns):
                header = line
            elif line == header or NO_ROW.match(line) or (COMMENT.match(line) and not self._has_data(line)):
                continue  # Joined files repeat the header.
            elif number >= sheet.first_line or (self._has_data(line) and (header or not sheet.has_header)):
                yield number, line

    def _has_data(self, line: str) -> bool:
        """Return True if what seems a title or a comment has something like a pattern, or an action beside a word."""
        cells = [*filter(None, self.sheet.split(0, line[:1000], self.sheet.separator)[self.sheet.place :]), ""]
        is_data = DATA.match(cells[0]) or "<" in cells[0] or (self.sheet.has_header and any(map(_is_action, cells[1:])))
        return bool(is_data and (self.sheet.place or not COMMENT.match(line)))

    def read(self, number: int, line: str) -> tuple[str, list[str], str, str]:
        """Return the pattern of the current row, its actions, its comment, and any cell of unknown meaning."""
        sheet = self.sheet
        text = line.strip()
        is_quoted = text.startswith('"') and not re.match(r'"(?:[^"\\]|\\.)*"@', text)
        if sheet.place or is_quoted or (sheet.has_header and sheet.separator in line and not _has_expression(text)):
            cells = sheet.split(number, line, sheet.separator, self._lines)
            written = cells[sheet.place] if sheet.place < len(cells) else ""
            written, _, action, comment = _split(written) if _SPACE.search(written) else (written, "", "", "")
        else:  # A regular expression may have a comma, and the lines of a typed list may differ in their separators.
            written, gap, action, comment = _split(text)
            separator = gap.strip()[:1] or "\t" * ("\t" in gap)
            if not separator or self._is_plain(separator, action, comment):
                return written, [action] if action else [], comment, ""
            cells = [written, *sheet.split(number, text[len(written) :], separator, self._lines)[1:]]
            action = comment = ""
        actions = [action] if action else []
        comments = [comment]
        unknown: list[str] = []
        for at, (cell, meaning) in enumerate(zip_longest(cells, sheet.meanings, fillvalue="")):
            if not cell or at == sheet.place:
                continue
            word, remark = cell, ""
            if "#" in cell:
                word, _, remark = map(str.strip, cell.partition("#"))
            is_source = sheet.has_header and at != self._action and word.lower() in ("postgrey", "sqlgrey")
            is_among_actions = word and at == self._action and (self._is_mixed or word.lower().startswith("ok "))
            if is_among_actions or (_is_action(word) and not is_source):
                actions.append(word)
                comments.append(remark)
            elif meaning == "netmask":
                written = f"{written.removesuffix('/' + cell.lstrip('/'))}/{cell.lstrip('/')}"
            elif meaning == "comment" or not word:
                comments.append(cell if meaning == "comment" else remark)
            else:
                unknown.insert(0 if at == self._action else len(unknown), cell)
        return written, actions, ", ".join([*filter(None, comments)] or unknown), "".join(unknown[:1])

    def _is_plain(self, separator: str, action: str, comment: str) -> bool:
        """Return True if what follows a pattern and a separator is only an action and a `#` comment, and not cells."""
        if self.sheet.has_header:
            return False
        if not action:  # In `192.0.2.7;#4711;greylist`, a ticket's number is followed by an action.
            return separator == "\t" or comment.startswith(" ") or separator not in comment
        is_class = self._is_table and separator == "\t" and not action[:2].istitle()
        return separator not in action and (is_class or (_is_action(action) and comment.startswith(" ")))


def _split(line: str) -> tuple[str, str, str, str]:
    """Return the pattern of a line, the gap after it, the action and the comment."""
    found = _LINE.fullmatch(line)
    assert found is not None, "the grammar covers every line"
    written, gap, action, comment = found.groups("")
    return written, gap, action.strip().strip(' \t,;"'), comment


def _has_expression(line: str) -> bool:
    """Return True if the pattern of a line ends like a regular expression, and so may contain a separator."""
    return "/" in line and _split(line)[0].endswith("/")


def _weigh(cell: str, about: str) -> int:
    """Return how surely a cell is a pattern for `about`, or for any part of a mail. A network outweighs a name."""
    written, _, action, _ = _split(cell)
    if _WORD.fullmatch(written.rstrip(".")):  # `edu whitelist` and `EDU OK` are entries, but `IP whitelist` is a title.
        is_entry = written == written.lower() or action.isupper() or action in ("ok", "permit", "greylist")
        return CLEAR * bool(written and is_entry and (_is_action(action) or action.startswith("OK ")))
    if action and not _is_action(action):
        return 0
    for each in [about] if about else [rules.CLIENT, rules.SENDER]:
        with suppress(Rejected):
            kind, _ = to_patterns(written, each)[0]
            return CLEAR // 10 if _SHORT_NUMBER.fullmatch(written) else CLEAR + (kind == rules.CLIENT)
    return 0


def _is_action(cell: str) -> bool:
    """Return True for a cell that is one of our actions, or one of Postfix's."""
    word = cell.lower()
    return word in _ALLOWING or bool(_GREYLISTING.fullmatch(word) or _POSTFIX_CELL.match(cell))


def _refuse_single_word(written: str) -> None:
    """Raise `Rejected` for a word such as `id` or `17`, which would match a top-level domain or a whole /8."""
    if not written:
        raise Rejected("it has no pattern", remedy="fill it in, or delete the row")
    if _WORD.fullmatch(written):
        meant = f"the network, write {written}.*" if written.isdecimal() else f"the top-level domain, write .{written}"
        raise Rejected("it may be a title or the number of a row", remedy=f"put # before it; for {meant:.100}")


def _new_patterns(written: str, about: str) -> list[tuple[str, str]]:
    """Like `to_patterns`, but also reject a pattern that would match no ordinary mail."""
    patterns = to_patterns(written, about)
    for kind, pattern in patterns:
        check_matches_mail(kind, pattern)
    return patterns


def _join_continuations(lines: list[str]) -> None:
    """Move each line that continues an earlier one to the end of that line."""
    last = -1
    for at, line in enumerate(lines):
        if last >= 0 and line[:1].isspace() and _CONTINUATION.match(line):
            lines[last] = f"{lines[last][:_CONTINUED_CHARACTERS].partition('#')[0].rstrip()} {line.strip()}"
            lines[at] = ""
        elif line[:1].isalnum() or not (NO_ROW.match(line) or COMMENT.match(line)):
            last = at


def _effect(action: str, default: str) -> str:
    """Return the effect that an action has in a list with the effect `default`. Raises `Rejected` if it has none."""
    if action in _ALLOWING or action.split()[0] == "ok":
        return rules.OPT_OUT if default in rules.OPTS else rules.ALLOW
    if _GREYLISTING.fullmatch(action):
        return rules.OPT_IN if default in rules.OPTS else rules.GREYLIST
    if action == "dunno":
        raise Rejected("DUNNO decides nothing", remedy="for an exception to a wider line write OK or greylist")
    raise Rejected(
        f"the action {action!r:.40} is not OK, permit or greylist",
        remedy="write one entry per line and # before a comment; leave other actions to Postfix",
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
        normal = str(ip_network(written, strict=False))  # As in postgrey, 192.0.2.7/24 means the whole network.
    except ValueError:
        return to_pattern(rules.CLIENT, written)
    if normal.endswith("/0"):  # 192.0.2.7/0 is a typo, and must not exempt everybody.
        return to_pattern(rules.CLIENT, written)
    return to_pattern(rules.CLIENT, normal) if normal.startswith("::ffff:") or "%" in normal else normal


def _comment(written: str) -> str:
    comment = " ".join(written.split())[: rules.COMMENT_CHARACTERS]
    return comment if rules.is_printable(comment) else "".join(filter(rules.is_printable, comment))
