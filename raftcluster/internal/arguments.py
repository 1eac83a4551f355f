"""Parsing and validation of the public API's arguments.

An argument is converted if its meaning is clear. Otherwise it is rejected with an error that names the parameter.
"""

import inspect
import math
import re
import threading
from collections.abc import Iterable
from ipaddress import ip_address, summarize_address_range
from typing import IO, Any, Final, NamedTuple

from raftcluster.errors import Rejected

_HOST_AND_PORT: Final = re.compile(r"(.*\]|[^:]*):0*([0-9]{1,5})")
_HOST: Final = re.compile(r"[^\s\[\]]+")
_SHELL_METACHARACTER: Final = re.compile(r"[;&|$`<>()]")
_SCHEME: Final = re.compile(r"^(inet:|[a-z]+://)")
_MAX_PORT: Final = 65_535
_SWITCHES: Final = {
    **dict.fromkeys(("yes", "y", "true", "t", "on", "1"), True),
    **dict.fromkeys(("no", "n", "false", "f", "off", "0"), False),
}
SWITCH_REMEDY: Final = "write yes or no; true and false, on and off, and 1 and 0 mean the same"
UTF8_REMEDY: Final = 'convert it with text.encode("utf-8", "backslashreplace").decode()'
_UNITS: Final = {
    word: seconds
    for seconds, words in {
        1: "s sec secs second seconds",
        60: "m min mins minute minutes",
        3_600: "h hr hrs hour hours",
        86_400: "d day days",
        604_800: "w week weeks",
    }.items()
    for word in words.split()
}
_NUMBER: Final = r"[0-9]{1,20}(?:\.[0-9]+)?"
_AMOUNT: Final = rf"({_NUMBER}) *({'|'.join(_UNITS)})(?![a-z]) *"
_NUMBERS: Final = (float, int)
_LARGEST_COUNT: Final = 2**62
_LONGEST_WAIT: Final = threading.TIMEOUT_MAX / 2


class WrittenAddress(NamedTuple):
    """The parts of an address as the user wrote it."""

    host: str
    port: int | None


def to_address(given: object, name: str, default_port: int | None = None) -> tuple[str, int]:
    """Convert a (host, port) pair, "host:port" or "[IPv6]:port" to a (host, port) tuple.

    With a `default_port`, a string may omit the port, in which case an IPv6 address needs no brackets. The host `*`
    stands for `::`. Raises `Rejected`, naming the parameter `name` and suggesting the correct spelling if there is one.
    """
    pair = given
    if isinstance(given, str) and (found := split_address(given)):
        pair = found.host, default_port if found.port is None else found.port
    match pair:
        case [str(host), int(), *_] if special := _SHELL_METACHARACTER.search(host):
            remedy = f"give a host name or an IP address, without {special[0]}"
        case [str(host), int(port), *_] if 0 <= port <= _MAX_PORT:  # The address of an IPv6 socket has four parts.
            return "::" if host == "*" else host, port
        case _ if isinstance(given, str):
            remedy = f"write {spell_address(given)}"
        case _:
            remedy = 'give ("192.0.2.1", 9777), "192.0.2.1:9777" or "[2001:db8::1]:9777"'
    error = invalid(name, given, remedy)
    error.code = "bad-address"
    raise error


def split_address(text: str) -> WrittenAddress | None:
    """Split "host", "host:port", "IPv6" or "[IPv6]:port" into its parts. Return None for any other string."""
    host = text.strip()
    port = None
    if found := _HOST_AND_PORT.fullmatch(host):
        host = found[1]
        port = int(found[2])
        if port > _MAX_PORT:
            return None
    # The brackets need not be balanced, because the first and last entries of a list such as [a, b] have only one.
    host = host.strip("[]")
    if not _HOST.fullmatch(host) or (":" in host and not is_address(host)):
        return None
    return WrittenAddress(host, port)


def spell_address(text: str, prefix: str = "") -> str:
    """Suggest how to write the address that `text` probably means, for use in an error's remedy.

    An ambiguous string gets one suggestion per meaning. Each suggestion starts with `prefix`.
    """
    text = _SCHEME.sub("", text.strip()[:300]).rstrip("/")
    spellings = []
    if (found := split_address(with_brackets(text))) and found.port is not None:
        spellings.append(with_brackets(text))
    if text.isascii() and text.isdigit():
        spellings.append(f"HOST:{text}")
    elif (found := split_address(text)) and found.port is None:
        spellings.append(f"[{found.host}]:PORT" if ":" in found.host else f"{found.host}:PORT")
    if not spellings:
        return f"{prefix}HOST:PORT, with a port up to {_MAX_PORT}, and an IPv6 address in brackets"
    return " or ".join(prefix + spelling for spelling in spellings)


def with_brackets(text: str) -> str:
    """Add the missing brackets around an IPv6 address, in a string that is known to end in a port.

    A string such as ::1:9777 is also a valid address without a port, so `to_address` does not guess. However, the
    status lists members in this form, and released versions of the command line and the policy server accept it.
    """
    host, _, port = text.strip().rpartition(":")
    host = host.strip("[]")
    if ":" in host and is_address(host) and port.isdigit():
        return f"[{host}]:{port}"
    return text


def host_of(address: str) -> str:
    """Return the host of a "host:port" string written by a node, or "" if the string is not such an address."""
    found = split_address(with_brackets(address))
    return "" if found is None or found.port is None else found.host


def is_address(text: str) -> bool:
    """Return True if `text` is an IP address."""
    try:
        ip_address(text)
    except ValueError:
        return False
    return True


def plain_name(name: str) -> str:
    """Normalize a host name for comparison: lowercase, without the trailing dot."""
    return name.strip().lower().rstrip(".")


def to_names(given: Iterable[str]) -> list[str]:
    """Return a list of names. A single string counts as one name and is not split into characters."""
    return [given] if isinstance(given, str) else list(given)


def to_networks(given: str) -> list[str]:
    """Return the networks that make up a range such as "192.0.2.10-192.0.2.20", or [] if `given` is not a range.

    Raises `Rejected` if the range ends before it starts, or mixes IP versions.
    """
    first, _, last = given.partition("-")
    try:
        ends: list[Any] = [ip_address(first.strip()), ip_address(last.strip())]
    except ValueError:
        return []
    try:
        return [str(network) for network in summarize_address_range(*ends)]
    except TypeError, ValueError:
        raise invalid("range", given, "give two addresses of one IP version, the lower one first") from None


def to_seconds(given: str, name: str) -> float:
    """Convert a duration such as "90", "5m", "1h30m" or "2 days" to seconds. A whole number is returned as an int.

    `name` is the parameter's name, for the error message.
    """
    text = given.strip().lower()
    if re.fullmatch(_NUMBER, text):
        text += "s"
    if not re.fullmatch(f"(?:{_AMOUNT})+", text):
        raise invalid(name, given, "give a duration such as 90, 30s, 5m, 1h30m, 2d or 5w")
    seconds = round(math.fsum(float(number) * _UNITS[unit] for number, unit in re.findall(_AMOUNT, text)), 9)
    return int(seconds) if seconds.is_integer() and seconds < 2**53 else seconds


def to_switch(text: str, otherwise: Any = None) -> Any:
    """Parse a word such as "yes", "off" or "1" as a boolean. Return `otherwise` if it is not recognized."""
    return _SWITCHES.get(text.strip().lower(), otherwise)


def to_count(given: object, name: str) -> int:
    """Convert a row limit or a position in a list of changes to an integer that is safe to use in a table lookup.

    The value is clamped to the range from 0 to `_LARGEST_COUNT`. Raises `Rejected`, naming the parameter `name`, if
    `given` is not a number.
    """
    if not isinstance(given, _NUMBERS) or (isinstance(given, float) and math.isnan(given)):
        raise invalid(name, given, "give a whole number")
    return int(max(0, min(given, _LARGEST_COUNT)))


def to_staleness(consistency: Any) -> float | None:
    """Return the maximum staleness in seconds for a read that is not `local`, or None for a linearizable read."""
    if consistency == "linearizable":
        return None
    try:
        seconds = float(consistency)
    except TypeError, ValueError:
        seconds = math.nan
    if math.isnan(seconds):
        raise invalid("consistency", consistency, 'give "local", "linearizable" or seconds')
    return seconds


def read_limited(file: IO[bytes], most: int, remedy: str, name: str = "") -> bytes:
    """Return the contents of a file or pipe.

    Raises `Rejected` if it cannot be read, or as soon as it exceeds `most` bytes.
    """
    name = name or str(getattr(file, "name", "<stdin>"))
    try:
        content = file.read(most + 1)
    except OSError as error:
        raise Rejected(f"the file cannot be read: {error.strerror}", subject=name, remedy=f"check {name}") from None
    if len(content) > most:
        raise Rejected(f"the file has more than {most} bytes", subject=name, remedy=f"{name}: {remedy}")
    return content


def check_deadline(deadline: object) -> None:
    """Raise `Rejected` unless `deadline` is a number of seconds that a thread can wait for."""
    if not (isinstance(deadline, _NUMBERS) and -_LONGEST_WAIT < deadline < _LONGEST_WAIT):  # Also rejects NaN.
        raise invalid("deadline", deadline, "give seconds")


def to_remark(text: str, characters: int) -> str:
    """Return a reason or a comment as valid text of at most `characters`, because a remark must not fail the work.

    An argument that is no string is left to the call's own validation.
    """
    if type(text) is not str:
        return text
    length = max(characters, 0)
    return text[:length].encode("utf-8", "backslashreplace").decode()[:length]


def check_utf8(**arguments: object) -> None:
    """Raise `Rejected` if an argument contains a string that UTF-8 cannot encode, as raw 8-bit text from mail does.

    Call this before a state machine's own validation, which blames the length. Its messages are replicated, and so
    cannot change. Any other fault of an argument is left to that validation.
    """
    from raftcluster.codec import pack  # Lazy, so that the command line starts without msgpack.

    for name, value in arguments.items():
        try:
            pack(value)
        except UnicodeEncodeError as error:
            text = f"{name} is not valid UTF-8: {error.object!a:.80}"
            raise Rejected(text, subject=name, remedy=UTF8_REMEDY) from None
        except TypeError, ValueError, OverflowError:
            continue


def check_not_async(name: str, function: object) -> None:
    """Raise `Rejected` if the parameter `name` was given an `async def`.

    Its body would never run, because a node's threads await nothing.
    """
    if inspect.iscoroutinefunction(function):
        raise Rejected(f"{name} is an `async def`, and would never be awaited", subject=name, remedy="use `def`")


def invalid(name: str, given: object, remedy: str) -> Rejected:
    """Return the error for an invalid value of the parameter `name`."""
    return Rejected(f"{name}={given!r:.80} is invalid", subject=name, remedy=remedy)


_MONTHS: Final = "january february march april may june july august september october november december".split()
_MONTH_NUMBERS: Final = {form: number for number, name in enumerate(_MONTHS, 1) for form in (name, name[:3])}
_DAY_AND_MONTH: Final = r"(?P<day>\d\d?)\.?[ -](?P<month>[A-Za-z]+)[ -](?P<year>\d{4})\b"
_MONTH_AND_DAY: Final = r"(?P<month>[A-Za-z]+) (?P<day>\d\d?),? (?P<year>\d{4})\b"


def with_iso_date(text: str) -> str:
    """Rewrite a time such as `28.12.2026 8:30` or `12/28/2026 6:30 PM` in ISO 8601. Other text is returned unchanged.

    With dots, the day precedes the month. With slashes or hyphens, both orders are common, so `ValueError` is raised
    unless the year comes first or the numbers leave no choice.
    """
    if found := re.match(r"(\d{4})([./-])(\d\d?)\2(\d\d?)(?!\d)", text):
        year, month, day = map(int, found.group(1, 3, 4))
    elif found := re.match(r"(\d\d?)([./-])(\d\d?)\2(\d{4})(?!\d)", text):
        day, month, year = map(int, found.group(1, 3, 4))
        if found[2] != "." and day <= 12:
            if month <= 12 and month != day:
                readings = f"{year}-{month:02}-{day:02} or {year}-{day:02}-{month:02}"
                raise ValueError(f"{found[0]!r} is ambiguous; write {readings}")
            day, month = month, day
    elif found := re.match(_DAY_AND_MONTH, text) or re.match(_MONTH_AND_DAY, text):
        if found["month"].lower() not in _MONTH_NUMBERS:
            return text
        year, month, day = int(found["year"]), _MONTH_NUMBERS[found["month"].lower()], int(found["day"])
    else:
        return text
    rest = text[found.end() :]
    if clock := re.match(r",?\s+(0?[1-9]|1[0-2])(:[\d:]+)\s?([AP])M\b", rest, re.IGNORECASE):
        hour = int(clock[1]) % 12 + (12 if clock[3].upper() == "P" else 0)
        rest = f" {hour:02}{clock[2]}{rest[clock.end() :]}"
    elif clock := re.match(r",?\s+(\d\d?):", rest):
        rest = f" {int(clock[1]):02}:{rest[clock.end() :]}"
    return f"{year:04}-{month:02}-{day:02}{rest}"
