"""The benchmarks' mail, moved to addresses and names that no real mail has."""

from collections.abc import Iterator
from typing import Final

from benchmarks.support import mail

SEED: Final = 1
RECIPIENT_DOMAIN: Final = "raftcluster-bench.invalid"
"""The same for all runs, so that one command deletes all their records, and leaves only one tombstone."""
NO_NAME: Final = "unknown"


def draw_origins(*, with_names: bool) -> Iterator[mail.Origin]:
    """Yield the origins of the case `serve`, with as many different networks, pools, senders and recipients."""
    for client, name, sender, recipient, back in mail.draw_origins(SEED):
        yield mail.Origin(
            _reserved_address(client),
            name.rpartition(".")[0] + ".invalid" if with_names and name != NO_NAME else NO_NAME,
            # For a domain of one label, a node looks up neither SPF nor block lists. A reserved domain would not do,
            # because a node with --nameserver looks that up, and would flood its block lists with made-up clients.
            sender.rpartition(".")[0],
            f"{recipient.partition('@')[0]}@{RECIPIENT_DOMAIN}",
            back,
        )


def _reserved_address(client: str) -> str:
    """Move an address into 240.0.0.0/4 or 2001:db8::/32, which are not routed on the Internet."""
    if ":" in client:
        return "2001:db8:" + client.partition(":")[2]
    first, _, rest = client.partition(".")
    return f"{240 + int(first) % 15}.{rest}"
