"""Name lookups that are answered from a fixed table."""

from collections.abc import Mapping

from raftcluster.hosts.discovery.merge import NameLookup


def names(known: Mapping[str, list[str]], here: str = "192.0.2.99") -> NameLookup:
    def name_of(address: str) -> str:
        return next((name for name, addresses in known.items() if address in addresses), "")

    return NameLookup(lambda name: known.get(name, []), name_of, lambda address: address == here)


MX = names({"mx1.example.org": ["192.0.2.1"], "mx2.example.org": ["192.0.2.2", "2001:db8::2"], "mx2": ["127.0.1.1"]})
