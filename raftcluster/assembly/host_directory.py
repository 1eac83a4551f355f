"""The operations of `lifecycle` that a service applies to its own data directory, bound to its application."""

__lazy_modules__ = [
    "raftcluster.assembly",
    "raftcluster.lifecycle",
    "raftcluster.lifecycle.firewall_choice",
    "raftcluster.lifecycle.forming.mark",
    "raftcluster.lifecycle.readdress",
    "raftcluster.lifecycle.standalone",
    "raftcluster.membership.joining.join",
]

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Final

from raftcluster.assembly import operations
from raftcluster.assembly.node import Node, NodeSettings
from raftcluster.errors import RaftclusterError, Rejected, StorageRefusal
from raftcluster.internal.arguments import to_address
from raftcluster.internal.system.launcher import this_host_command
from raftcluster.lifecycle import bootstrap, exchange, host_teardown, keeping_data, leaving, table_copy, teardown_watch
from raftcluster.lifecycle.firewall_choice import set_firewall
from raftcluster.lifecycle.forming.mark import Mark
from raftcluster.lifecycle.program import Application
from raftcluster.lifecycle.progress_log import log_progress
from raftcluster.lifecycle.readdress import readdress
from raftcluster.lifecycle.resumption import resume
from raftcluster.lifecycle.standalone import Standalone
from raftcluster.membership.joining.comparison import Inventory
from raftcluster.membership.joining.join import Joined, JoinRequestFile
from raftcluster.membership.joining.node_record import LEFT, has_mail
from raftcluster.membership.state.tables import check_new_name
from raftcluster.node.firewall_rules import former_hosts
from raftcluster.storage.directory import DataDirectory
from raftcluster.storage.host_state import HostState, check_finished
from raftcluster.transport.ports import Address

_LOOPBACK: Final = "127.0.0.1"


class HostDirectory:
    """A service's data directory. The methods need a stopped node, unless they say otherwise."""

    def __init__(
        self, path: Path, standalone: Standalone | None, product: str, mark: Mark, settings: NodeSettings
    ) -> None:
        self.path = path
        self.standalone = standalone
        self._product = product
        self._mark = mark
        self._settings = settings
        self._application = Application(
            operations.load_mail, settings.get("machines", ()), settings.get("extensions", ()), settings.get("features")
        )

    def prepare(self) -> None:
        """With `standalone`, make the directory ready for a start: give it a node that fits those settings."""
        if (host := self.standalone) is None:
            return
        has_left = resume(self.path, self._application) is HostState.LEAVING
        state = check_finished(self.path)
        if state in (HostState.EMPTY, HostState.DESTROYING):
            self._mark.check_may_start_alone()
            listen, advertise = self._addresses(host, host.node, is_open=False)
            bootstrap.init(
                self.path,
                cluster=host.cluster,
                node=host.node,
                listen=listen,
                advertise=advertise,
                mail=host.mail,
                product=self._product,
                realm=host.realm,
                firewall=host.firewall is not False,
            )
        if state is HostState.REMOVED:
            self.go_on_alone()
        elif has_left:
            self.finish_leaving()
        node = leaving.read_node(self.path)
        self._check_own_cluster(host, node)
        if host.firewall is not None:
            set_firewall(self.path, host.firewall)
        if is_renamed := node["name"] != host.node and not leaving.has_other_members(self.path):
            _check_renaming(host.node, node["name"])
        self.set_port(is_open=not self.is_port_closed(), name=host.node if is_renamed else node["name"])
        if is_renamed:
            self._rename(host.node)

    def _check_own_cluster(self, host: Standalone, node: Mapping[str, Any]) -> None:
        """Refuse the settings that differ from those of the host's own cluster, and cannot be changed there."""
        if node["founder"] != node["node_id"] or node.keys() & {LEFT, "restored_from", "recovered_from"}:
            return  # Its data is that of another cluster, which has decided all this.
        stored = {"cluster": node["cluster"], "mail": has_mail(node), "realm": node.get("realm")}
        for name, value in stored.items():
            if (wanted := getattr(host, name)) != value and None not in (wanted, value):
                text = f"this host's cluster was created with {name}={value!r}, which cannot be changed to {wanted!r}"
                remedy = f"keep that setting, or delete the node and its data with {this_host_command(self.path)}"
                raise StorageRefusal(text, subject=str(self.path), remedy=remedy)

    def _rename(self, name: str) -> None:
        """Rename the only member. A name is replicated, and takes effect at a start, so the node runs briefly."""
        quiet: NodeSettings = {**self._settings, "quarantine": None, "alarm_command": None}
        with Node.open(self.path, product=self._product, **quiet) as node:
            node.members.rename(node.members.get(node.id).name, name, reason="the host's settings have changed")
        with DataDirectory.open(self.path) as directory:  # The node may have stopped before it has stored the name.
            directory.update_node(name=name)

    def cluster_id(self) -> str | None:
        """Return the id of the node's cluster, or None if there is no node. It may be running."""
        found = bootstrap.existing_node(self.path)
        return None if found is None else str(found["cluster_id"])

    # ---- The cluster's port

    @property
    def can_close_port(self) -> bool:
        """True if the node listens elsewhere in a cluster than when it is alone."""
        host = self.standalone
        return host is not None and not bootstrap.is_loopback(to_address(host.listen, "listen")[0])

    def is_port_closed(self) -> bool:
        """Return True if the node has to move before other hosts can reach it. It may be running."""
        return self.can_close_port and bootstrap.is_loopback(leaving.read_node(self.path)["listen"][0])

    def set_port(self, *, is_open: bool, name: str = "") -> None:
        """With `standalone`, move the node to the address for other hosts, or back to loopback."""
        if self.standalone is not None:
            name = name or leaving.read_node(self.path)["name"]
            readdress(self.path, *self._addresses(self.standalone, name, is_open=is_open), check=True)

    def _addresses(self, host: Standalone, name: str, *, is_open: bool) -> tuple[Address, Address]:
        """Return the addresses to listen on and to advertise."""
        if is_open or not self.can_close_port:
            return bootstrap.own_addresses(name, host.listen, host.advertise)
        _, port = to_address(host.listen, "listen")
        return (_LOOPBACK, port), (_LOOPBACK, port)

    def uninformed_hosts(self) -> list[str]:
        """Return the members that have missed the dismantling of the node's last cluster. It may be running."""
        event_id = leaving.last_event(self.path)
        return teardown_watch.unconfirmed_members(self.path, event_id) if event_id else []

    def may_be_asked_for_tombstone(self) -> bool:
        """Return True if a member that has missed the dismantling may still return. The node may be running."""
        others = set(self.uninformed_hosts()) - {leaving.read_node(self.path)["name"]}
        return bool(others and former_hosts(DataDirectory.look(self.path)))

    # ---- Leaving and joining

    def go_on_alone(self, reason: str = "it was removed from its cluster", author: str = "") -> None:
        """Make the node a cluster of one, unless it already is."""
        cluster = leaving.read_node(self.path)["cluster"]
        host_teardown.go_on_alone(self.path, self._application, cluster, reason, author)
        self.finish_leaving()

    def finish_leaving(self) -> None:
        """Finish a leave that has been decided, and close the node's port unless a host has to learn of it."""
        resume(self.path, self._application)
        if not self.may_be_asked_for_tombstone():
            self.set_port(is_open=False)

    def new_member(self, options: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments that describe this host to another cluster. The node may be running.

        `options` were typed on the command line. The command's `defaults` apply as they do to a stopped node, unless
        the service has its own values in `standalone`.
        """
        node = leaving.read_node(self.path)
        own = {"node": node["name"], "firewall": bootstrap.wants_firewall(node), "product": self._product}
        if (host := self.standalone) is None:
            own |= {"listen": node["listen"], "advertise": node["advertise"], **defaults}
        elif "listen" in options or "advertise" in options:
            text = "the addresses of a standalone host are settings of its service"
            raise Rejected(text, subject="listen", remedy="change them there")
        elif host.firewall not in (None, options.get("firewall", host.firewall)):  # The next start would undo that.
            text = "the firewall of a standalone host is a setting of its service"
            raise Rejected(text, subject="firewall", remedy="change it there")
        else:
            own |= {"node": host.node, "listen": host.listen, "advertise": host.advertise, "realm": host.realm}
        return {**own, **options, **self.code(), "keep_data": True}

    def join(self, member: Mapping[str, Any], **given: Any) -> Joined:
        """Call `raftcluster.join`. `member` is the result of `new_member`. See `keeping_data.while_running`."""
        return operations.join(self.path, **{"arbiter": bool(self._settings.get("arbiter")), **member, **given})

    def request_certificate(
        self, member: Mapping[str, Any], file: Path, progress: Callable[[str], None]
    ) -> JoinRequestFile:
        """Call `raftcluster.request_certificate`. The node may be running."""
        mail = has_mail(leaving.read_node(self.path))
        return operations.request_certificate(self.path, file, mail=mail, progress=progress, **member)

    def import_bundle(self, folder: str | os.PathLike[str], progress: Callable[[str], None]) -> Joined:
        """Call `raftcluster.import_bundle`."""
        return operations.import_bundle(self.path, folder, progress=progress, **self.code())

    def copy_tables(self, wait_until: table_copy.WaitUntil) -> None:
        """Try to fetch the cluster's tables for the member that is about to replace the node, which may be running."""
        directory = DataDirectory.look(self.path)
        new = DataDirectory.look(exchange.staging_folder(directory, directory.read_node()) / "new")
        try:
            table_copy.copy_tables(new, self._application, wait_until)
        except (RaftclusterError, OSError) as error:
            log_progress(f"warning: the cluster's tables cannot be copied before the node starts: {error}")

    def compare_with_copy(self, inventory: Inventory) -> None:
        """Call `keeping_data.compare_with_copy`, after `copy_tables`."""
        keeping_data.compare_with_copy(self.path, self._application, inventory)

    def code(self) -> dict[str, Any]:
        """Return the application as the arguments of a public function."""
        _, machines, extensions, features = self._application
        return {"machines": machines, "extensions": extensions, "features": features or ()}


def _check_renaming(name: str, present: str) -> None:
    try:
        check_new_name(name)
    except Rejected as error:  # With `serve`, the operator may not have typed this name, which defaults to the host's.
        error.remedy = f"to keep the node's name, give {present} as `node` or with --node"
        raise
