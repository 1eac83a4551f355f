"""The address ranges of the providers in `exemptions.toml`.

The ranges are fetched from the providers' SPF records, and stored in the lists as one file. They make a provider's host
exempt regardless of its name and sender, and even while DNS is down.
"""

from typing import Final

from raftcluster.codec import Value
from raftcluster.errors import Unavailable
from raftcluster.mail.greylist.dns.service import Lookups
from raftcluster.mail.greylist.exempt.built_in import PROVIDER_DOMAINS
from raftcluster.mail.greylist.lists import file_import
from raftcluster.mail.greylist.lists.api import GreylistLists, ListsBackend
from raftcluster.mail.greylist.lists.rules import ALLOW, CLIENT, list_of, normal_pattern

FILE: Final = "provider-ranges"


def renew(lists: ListsBackend, lookups: Lookups, author: str, reason: str) -> dict[str, Value]:
    """Fetch the providers' ranges and store them in the lists. `Greylist.renew_exemptions` describes the result."""
    found, problems = lookups.ranges(PROVIDER_DOMAINS)
    if not found:
        raise Unavailable(
            f"no provider's SPF record could be read: {problems[PROVIDER_DOMAINS[0]]}",
            subject="nameserver",
            remedy="check /etc/resolv.conf, or give `raftcluster serve` a --nameserver",
        )
    version, before = file_import.download(lists, FILE)
    kept = {_comment(domain) for domain in problems}
    after = {key: entry for key, entry in before.items() if entry[1] in kept}
    for domain, networks in sorted(found.items()):
        after |= {
            (list_of(ALLOW), CLIENT, normal_pattern(CLIENT, each)): (ALLOW, _comment(domain)) for each in networks
        }
    if after != before:
        file_import.replace(lists, FILE, version, before, after, author, reason)
    return {
        "ranges": len(after),
        "added": len(after.keys() - before.keys()),
        "removed": len(before.keys() - after.keys()),
        "problems": [{"domain": domain, "why": why} for domain, why in sorted(problems.items())],
    }


def drop(lists: GreylistLists, author: str, reason: str) -> None:
    """Remove the provider ranges from the lists, if present."""
    if any(each["name"] == FILE for each in lists.files()):
        lists.drop(FILE, author=author, reason=reason)


def _comment(domain: str) -> str:
    return f"SPF of {domain}"
