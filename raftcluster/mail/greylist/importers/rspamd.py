"""Importer for the keys, configuration and whitelists of rspamd's `greylist` module.

A key is a prefix followed by either `m` and a hash of the envelope, or `b` and a hash of the body. Its value is the
time of the first attempt. Each pass renews the key's expiry, which is the only evidence of a pass.
"""

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from raftcluster.errors import Rejected
from raftcluster.internal.system.file_status import exists, is_socket
from raftcluster.internal.throttling.progress import counted
from raftcluster.mail.greylist.importers import redis_db
from raftcluster.mail.greylist.importers.inventory import Inventory
from raftcluster.mail.greylist.importers.sources import head_of, opened, read_options
from raftcluster.mail.greylist.inherited.key_schemes import KeyScheme, inherited_key
from raftcluster.mail.greylist.machine.settings import DAY, HOUR, MINUTE

ETC: Final = Path("/etc/rspamd")
_DUMP: Final = "/var/lib/redis/dump.rdb"
_OPTION: Final = re.compile(r"""#.*|"?(\w+)"?[ \t]*[=:]\s*(?:"([^"]*)"|'([^']*)'|(\[[^\]]*\]|[^\s;,#]+))""")
_UNITS: Final = {"": 1, "s": 1, "min": MINUTE, "h": HOUR, "d": DAY, "w": 7 * DAY, "y": 365 * DAY}
_DOMAINS: Final = "greylist-whitelist-domains.inc"


def read(sources: list[str], config: Path | None, progress: Callable[[str], None]) -> Inventory:
    """Read rspamd's keys from Redis files or servers into an inventory."""
    found = Inventory(defaults={"delay": 5 * MINUTE})
    options = _configure(config, found)
    prefix = options.get("key_prefix", "rg") + "m"
    expire = _number(options, "expire", DAY)
    envelope = re.compile(re.escape(prefix).encode() + rb"([0-9a-z]{20})")
    for source in sources or [_DUMP]:
        found.sources.append(source)
        for key, value, expires in counted(_items(source, prefix, found), progress, "keys read"):
            if not (hashed := envelope.fullmatch(key)):
                continue
            if not re.fullmatch(rb"\d{1,11}", value):
                found.skip_row(key, "its value is not a time")
                continue
            first = int(value)
            last = first if expires is None else max(first, expires - expire)
            found.inherited.append((inherited_key(hashed[1]), (first, last, last - first >= found.setting("delay"))))
    if found.inherited:
        found.scheme = KeyScheme("rspamd", _number(options, "ipv4_mask", 19), _number(options, "ipv6_mask", 64))
    found.notes += [
        (
            "rspamd stores only hashes, which cannot be listed. "
            "A mail is recognized if it had one recipient and its addresses are spelled the same. "
            "Hashes of several recipients or of a body are of no use at RCPT: that mail waits once."
        ),
        (
            "rspamd greylists by score, and has no record of senders whose mail scored low. "
            "`greylist settings training=on` for a week learns them. "
            "To go on sparing ordinary mail servers the wait, use `greylist settings clients=suspicious`."
        ),
        "Switch rspamd's greylisting off with `enabled = false;` in local.d/greylist.conf.",
    ]
    return found


def _configure(config: Path | None, found: Inventory) -> dict[str, str]:
    usual = (ETC / folder / "greylist.conf" for folder in ("local.d", "override.d"))
    options: dict[str, str] = {}
    paths = [config] if config else filter(exists, usual)
    for path in paths:
        found.sources.append(str(path))
        options |= {name: "".join(values) for name, *values in _OPTION.findall(read_options(path)) if name}
    if "timeout" in options:
        found.settings["delay"] = _number(options, "timeout", 0)
    if "expire" in options:  # Treated as a default, because a short value would drop senders that the cluster knows.
        found.defaults["life"] = _number(options, "expire", 0)
    if "message" in options:
        found.settings["text"] = options["message"]
    for name in sorted(options.keys() & {"greylist_min_score", "whitelist_symbols", "message_func"}):
        found.skip(name, "there is no such setting")
    local = config.parent if config else ETC / "local.d"
    files = [path for path in (local / _DOMAINS, local / "maps.d" / _DOMAINS) if exists(path)]
    for name, kind in (("whitelisted_ip", "client"), ("whitelist_domains_url", "client-name")):
        for item in re.findall(r"""[^\s\[\]"',]+""", re.sub("#.*", "", options.get(name, ""))):
            place = re.sub(r"\$\{?(?:LOCAL_)?CONFDIR\}?", str(local.resolve().parent), item).removeprefix("file://")
            if place.startswith("/"):
                files.append(Path(place))
            elif "://" in place:
                found.skip(place, "it is not a local file: download it for `greylist lists import`")
            else:
                found.entries.append({"effect": "allow", "kind": kind, "pattern": item, "comment": "from rspamd"})
    found.lists = [(path, "client") for path in dict.fromkeys(files)]
    return options


def _number(options: dict[str, str], name: str, default: int) -> int:
    """Return the value of an option that is a number or a duration. A duration is returned in seconds."""
    number = re.fullmatch(r"(\d{1,9}(?:\.\d+)?)([a-z]*)", options.get(name, str(default)).lower())
    if number is None or number[2] not in _UNITS:
        raise Rejected(
            f"rspamd's {name} = {options[name]:.40} is not understood",
            subject=name,
            remedy="write it like 300, 5min or 1d",
        )
    return round(float(number[1]) * _UNITS[number[2]])


def _items(source: str, prefix: str, found: Inventory) -> Iterator[redis_db.Item]:
    if "://" in source or is_socket(Path(source)):
        yield from redis_db.from_server(source, f"{prefix}*")
        return
    with opened(Path(source)) as file:
        if not head_of(file).startswith((b"REDIS", b"VALKEY")):
            remedy = "specify dump.rdb, or redis://HOST:PORT/DB"
            raise Rejected(f"{source} is not a Redis dump", subject=source, remedy=remedy)
        try:
            yield from redis_db.from_file(file)
        except ValueError as error:
            found.skip(f"the rest of {source}", f"{error}; the server can be read instead, as redis://HOST:PORT/DB")
