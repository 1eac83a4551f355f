"""Wrapper for the `nft` command, using its JSON interface and no shell."""

import hashlib
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from raftcluster.errors import MissingPrivilege, Refusal
from raftcluster.hosts.firewall import iptables
from raftcluster.hosts.firewall.foreign_rules import obstacles
from raftcluster.hosts.firewall.table import NodeTable, is_node_table, lasting_rules, table_name
from raftcluster.internal.system.directory_owner import as_caller, caller_identity

SECONDS: Final = 20.0
PATH: Final = "/usr/sbin:/sbin:/usr/bin:/bin"
WITHOUT: Final = "or leave the port to mutual TLS alone with --no-firewall (in Python firewall=False or set_firewall)"

Json = Any


class Nft:
    """Runner for nft commands. Each call blocks on a subprocess, so use it from any thread except the tick thread.

    Methods raise `Refusal` if nft is missing or fails, and `MissingPrivilege` if the user is not permitted to use it.
    """

    def __init__(self, command: str | None = None) -> None:
        """Use the nft executable at `command`. By default, it is looked up in PATH and the system directories."""
        self._command = command

    def ruleset(self) -> list[Json]:
        """Return all tables in this network namespace, with the options of iptables extensions where available.

        Elements of named sets are omitted (`-t`), because a blocklist takes seconds to list, and parsing it stalls all
        threads.
        """
        listing = self._list("-t", "list", "ruleset")
        for family in iptables.families_with_extensions(listing):
            with suppress(OSError, subprocess.TimeoutExpired):
                iptables.fill_in(listing, family, _execute([iptables.SAVE[family]]).stdout)
        return listing

    def table(self, name: str) -> list[Json]:
        """Return the listing of the inet table `name`, or an empty list if it does not exist."""
        try:
            return self._list("list", "table", "inet", name)
        except Refusal as error:
            if "No such file or directory" in error.message:
                return []
            raise

    def apply(self, commands: Sequence[Json]) -> None:
        """Execute `commands` in a single transaction."""
        self._run(["-j", "-f", "-"], json.dumps({"nftables": list(commands)}))

    def digest(self, but: str | None = None, *, is_terse: bool = True) -> str:
        """Return a SHA-256 digest of the ruleset's stable part (see `lasting_rules`), ignoring the table named `but`.

        `is_terse=False` includes set elements, as the digests that 0.1 has stored do.
        """
        rules = lasting_rules(self._list(*(["-t"] if is_terse else []), "list", "ruleset"), but)
        return hashlib.sha256(json.dumps(rules, sort_keys=True).encode()).hexdigest()

    def prepare(self, port: int, say: Callable[[str], None]) -> dict[str, Any]:
        """Check the firewall before a node is created, and return the "before" entry for its node.json.

        The entry holds a digest of the current ruleset, which `remove_table` compares with the rules after the node is
        removed.

        Changes nothing. Calls `say` with a remedy for each chain of another program that blocks or may block the port.
        A former node's table is not reported, because the new node will remove it.
        """
        found = obstacles(self.ruleset(), port)
        for each in found:
            if not is_node_table(each.table):
                say(f"firewall: {each}")
        orphan = next((each.table for each in found if is_node_table(each.table)), None)
        return {"ruleset": self.digest(orphan), "terse": True}

    def node_tables(self, port: int) -> list[str]:
        """Return the names of the node tables on this host that block or may block `port`."""
        return [each.table for each in obstacles(self.ruleset(), port) if is_node_table(each.table)]

    def remove_table(self, node_id: str, port: int, before: Mapping[str, Any]) -> tuple[str, bool]:
        """Delete a node's table if it exists.

        Returns:
            The table's name, and whether the remaining rules match `before`, the result of `prepare`.
        """
        table = NodeTable(table_name(node_id), port)
        if self.table(table.name):
            self.apply(table.removal())
        try:
            return table.name, before.get("ruleset") == self.digest(table.name, is_terse="terse" in before)
        except Refusal:
            return table.name, False

    def _list(self, *arguments: str) -> list[Json]:
        text = self._run(["-j", *arguments])
        try:
            listing = json.loads(text)["nftables"]
        except (ValueError, KeyError, TypeError) as error:
            raise Refusal(f"nft {' '.join(arguments)} returned invalid JSON: {error}", subject="nft") from error
        return [each for each in listing if "metainfo" not in each]

    def _run(self, arguments: Sequence[str], stdin: str = "") -> str:
        with as_caller():
            command = self._command or shutil.which("nft", path=f"{os.environ.get('PATH', '')}:{PATH}")
        if command is None:
            raise Refusal(
                "nft is not installed: the cluster's port cannot be closed to other hosts",
                subject="nft",
                remedy=f"install it (apt-get install nftables), {WITHOUT}",
            )
        try:
            done = _execute([command, *arguments], stdin)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise Refusal(f"nft did not run: {error}", subject="nft", remedy=f"repair nft, {WITHOUT}") from error
        # In an application that ignores SIGCHLD, or collects its children itself, the status is always 0.
        if done.returncode == 0 and "Error:" not in done.stderr:
            return done.stdout
        complaint = " ".join((done.stderr or done.stdout).split())[:300]
        if "Operation not permitted" in complaint or "Permission denied" in complaint:
            raise MissingPrivilege(
                f"this user is not permitted to use nft: {complaint}",
                subject="nft",
                remedy=f"run as root or with CAP_NET_ADMIN, {WITHOUT}",
            )
        raise Refusal(f"nft failed: {complaint}", subject="nft", remedy=f"see `nft list ruleset`, {WITHOUT}")


def _execute(words: Sequence[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        words,
        input=stdin,
        capture_output=True,
        encoding="utf-8",
        errors="replace",  # Rule comments may be in any encoding.
        timeout=SECONDS,
        check=False,
        env={"PATH": PATH, "LC_ALL": "C"},
        **caller_identity(),
    )
