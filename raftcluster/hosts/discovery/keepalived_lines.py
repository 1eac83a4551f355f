"""Preprocessor for keepalived.conf, following keepalived.conf(5).

# and !                 start a comment, unless in double quotes or after a backslash
include PATTERN         relative to the including file; supports wildcards and {a,b}
@ID ..., @^ID ...       applies only if the configuration id is (or is not) ID
$NAME=value             defines $NAME and ${NAME}, expanded on use; a trailing backslash continues the line
~SEQ(..), ~LST(..) ...  repeats the rest of the line for each number or value
"""

import re
from collections.abc import Callable, Iterable, Iterator
from posixpath import dirname, join
from typing import Final

from raftcluster.errors import Refusal

DEPTH: Final = 64
"""Maximum nesting depth of includes, definitions and repetitions."""
CHARACTERS: Final = 16_000_000
"""Maximum total size of all files and expansions. A file counts each time it is included."""
_MIN_LINE_CHARACTERS: Final = 50
"""Each line counts as at least this long, so that `CHARACTERS` also limits the number of lines."""
_BEFORE_COMMENT: Final = re.compile(r'(?:\\.|"(?:\\.|[^"\\])*"?|[^#!"\\])*')
_CONDITION: Final = re.compile(r"@(\^?)(\S*)(.*)")
_DEFINITION: Final = re.compile(r"\$(\w+)\s*=\s*(.*)", re.DOTALL)
_REPETITION: Final = re.compile(r"~(SEQx?|LST)\s*\(([^)]*)\)(.*)")
_INCLUDE: Final = re.compile(r'include[rmwba]?\s+"?([^"]+)"?')
_USE: Final = re.compile(r"\$(?:\{(\w+)\}|(\w+))")
_BRACES: Final = re.compile(r"\{([^{}]*)\}")
_WORD: Final = re.compile(r'"(?:\\.|[^"\\])*"|[{}]|[^\s{}"]+')

Read = Callable[[str], Iterable[tuple[str, str]]]
"""A function that returns (path, text) for each file matching a pattern."""
Lines = Iterator[tuple[str, list[str]]]
"""An iterator of (file name, words) pairs, one per line. Quoted words keep their quotes."""


class KeepalivedLines:
    """Preprocessor state for one pass over a configuration. Raises `Refusal` if it is malformed or too large."""

    def __init__(self, read: Read, id: str) -> None:
        self._read, self._id = read, id
        self._definitions = {"_INSTANCE": id, "_HASH": "#", "_BANG": "!"}
        self._characters = 0

    def of(self, pattern: str, depth: int = 0) -> Lines:
        """Yield the preprocessed lines of all files that match `pattern`."""
        self._count(pattern, pattern, depth)
        if braces := _BRACES.search(pattern):
            for choice in braces[1].split(","):
                yield from self.of(pattern.replace(braces[0], choice, 1), depth + 1)
            return
        for file, text in self._read(pattern):
            self._count(file, text)
            for line in _without_comments(text):
                yield from self._expand(file, line, depth + 1)

    def _expand(self, file: str, line: str, depth: int) -> Lines:
        self._count(file, line, depth)
        line = line.strip()
        if found := _CONDITION.match(line):
            if (self._substitute(file, found[2]) == self._id) != bool(found[1]):
                yield from self._expand(file, line[found.end(2) :], depth + 1)
        elif found := _DEFINITION.match(line):
            self._definitions[found[1]] = found[2]
        elif found := _REPETITION.match(line):
            for values in _repetitions(file, found[1], self._substitute(file, found[2])):
                self._definitions.update(values)
                yield from self._expand(file, found[3], depth + 1)
        elif (expanded := self._substitute(file, line)) != line or "\n" in line:
            for each in expanded.split("\n"):
                yield from self._expand(file, each, depth + 1)
        elif found := _INCLUDE.match(line):
            yield from self.of(join(dirname(file), found[1]), depth + 1)
        elif words := _WORD.findall(line):
            yield file, words

    def _substitute(self, file: str, text: str) -> str:
        def value(use: re.Match[str]) -> str:
            name = use[1] or use[2]
            found = dirname(file) if name == "_PWD" else self._definitions.get(name, use[0])
            self._count(file, found)
            return found

        return _USE.sub(value, text)

    def _count(self, file: str, text: str, depth: int = 0) -> None:
        self._characters += max(len(text), _MIN_LINE_CHARACTERS)
        if depth > DEPTH:
            raise _malformed(file, "a file or a definition includes itself")
        if self._characters > CHARACTERS:
            raise Refusal(f"{file} expands to too many lines", subject=file, remedy="name the hosts yourself")


def _without_comments(text: str) -> Iterator[str]:
    """Yield the lines without their comments. A definition that ends in a backslash continues on the next line."""
    parts = []
    for line in [*text.split("\n"), ""]:
        parts.append(next(_BEFORE_COMMENT.finditer(line))[0])
        if not line.rstrip().endswith("\\") or "=" not in parts[0]:
            yield "\n".join(parts)
            parts.clear()


def _repetitions(file: str, kind: str, arguments: str) -> Iterator[dict[str, str]]:
    """Return the variable definitions for each iteration of ~SEQ, ~SEQx or ~LST."""
    names, *rows = ([*map(str.strip, each.split(","))] for each in _BRACES.findall(arguments) or arguments.split(","))
    if kind == "LST":
        return (dict.fromkeys(names, "") | dict(zip(names, row, strict=False)) for row in rows)
    try:
        *given, last = (int(row[0], 16 if "x" in row[0] else 10) for row in rows)
        first = given[0] if given else -1 if last < 0 else 1
        step = given[1] if len(given) > 1 else -1 if last < first else 1
        numbers = range(first, last + (1 if step > 0 else -1), step)
    except ValueError as error:
        raise _malformed(file, f"~{kind}({arguments:.40}) is not a valid sequence") from error
    return ({names[0]: format(each, "x" if kind == "SEQx" else "d")} for each in numbers)


def _malformed(file: str, reason: str) -> Refusal:
    return Refusal(f"{file}: {reason}", subject=file, remedy="keepalived -t shows where")
