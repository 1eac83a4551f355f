"""Finds the other instances of Postfix on this host, as postmulti(1) registers them."""

from contextlib import suppress
from pathlib import Path

from raftcluster.errors import Refusal
from raftcluster.mail.postconf import Configuration, postconf, split_list
from raftcluster.mail.postfix import paths
from raftcluster.mail.postfix.use import Endpoint


def other_instances(configuration: Configuration) -> list[Path]:
    """Return the configuration directories of the other instances."""
    own_directory = configuration.directory.resolve()
    directories = split_list(configuration.value("multi_instance_directories"))
    if not directories:
        # Only the default instance lists all instances, and `postconf` reads that one if it is given no directory.
        with suppress(Refusal):
            directories = split_list(postconf("-xh", "config_directory", "multi_instance_directories"))
        if not any(Path(directory).resolve() == own_directory for directory in directories):
            return []  # This configuration is not one of the registered instances.
    return [Path(directory) for directory in directories if Path(directory).resolve() != own_directory]


def other_listener(configuration: Configuration, address: Endpoint) -> Path | None:
    """Return the directory of another instance that listens on `address`, or None. Unreadable ones are skipped."""
    for directory in other_instances(configuration):
        with suppress(Refusal):
            if paths.listener(Configuration(directory), address) is not None:
                return directory
    return None
