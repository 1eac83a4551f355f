"""The other instances of Postfix on this host, as postmulti(1) registers them."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, postconf, split_list
from raftcluster.mail.postfix import paths
from raftcluster.mail.postfix.use import Endpoint


def other_instances(configuration: Configuration) -> list[Path]:
    """Return their directories. Only the default instance has the list of all."""
    own = configuration.directory.resolve()
    named = split_list(configuration.value("multi_instance_directories"))
    if not named:
        with suppress(Refusal):
            named = split_list(postconf("-xh", "config_directory", "multi_instance_directories"))
        if own not in (Path(each).resolve() for each in named):
            return []
    return [Path(each) for each in named if Path(each).resolve() != own]


def other_listener(configuration: Configuration, address: Endpoint) -> Path | None:
    """Return the directory of another instance that listens at `address`. One that cannot be read does not count."""
    for directory in other_instances(configuration):
        with suppress(Refusal):
            if paths.listener(Configuration(directory), address) is not None:
                return directory
    return None
