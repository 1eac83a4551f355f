"""The catalog of alarms: the built-in alarm codes and their properties. This module does no I/O.

Codes never change, because operators' commands and members that run other releases rely on them. A component that
detects a fault supplies only the code and a description of the specific case.

`./run docs` generates `docs/reference/alarms.md` from this file. The fields `meaning`, `remedy` and `ends` are Markdown
for that page.
"""

from dataclasses import KW_ONLY, dataclass
from typing import Final, Literal, NamedTuple


class Unready(NamedTuple):
    """The reason why an alarm makes a node unready."""

    precedence: int
    """If several reasons apply, the one with the lowest number is reported."""
    reason: str
    """The text that `/ready` shows. It contains no names, because that route needs no login."""


@dataclass(frozen=True, slots=True)
class AlarmKind:
    """The catalog entry for one alarm code."""

    code: str
    _: KW_ONLY
    meaning: str
    """When the alarm is raised, and what that means for the cluster."""
    remedy: str
    """What the operator should do."""
    ends: str = ""
    """When the alarm is cleared, if not simply when its cause is gone. It completes the sentence "It ends ..."."""

    level: Literal["warning", "critical"] = "warning"
    """`critical` if a node cannot make decisions together with the cluster, or makes them on different data."""
    unready: Unready | None = None
    """If set, the alarm makes the affected node unready."""
    is_measured: bool = False
    """Whether `conditions` detects the alarm in the node's samples.

    Most other alarms are reported by a component of the node. `storage` comes from both sources.
    """
    is_shared: bool = False
    """Whether several nodes report the same fault, which then counts as one cluster-wide alarm."""

    rank: int = 0
    """The alarm's place in the causal order. An alarm of a lower rank may be the cause of this one.

    The operator's next step therefore addresses the alarm with the lowest rank, unless there are connectivity problems
    or missing members, which come first.
    """
    is_obstacle: bool = False
    """Whether the alarm explains why members cannot connect. If so, it is addressed before any missing members."""
    is_advised: bool = False
    """Whether the remedy depends on the other members' state. If so, the next step is appended to the text."""
    short_remedy: str = ""
    """The remedy to attach to the alarm when the reporting component's text names only the cause."""
    command: str = ""
    """Arguments of the `raftcluster` command to suggest as the next step. Empty if there is no such command."""
    repair: str = ""
    """If set, the repair that the next step suggests instead of the alarm's own remedy."""
    needs_restart: bool = False
    """Whether the next step includes a restart of the node after the repair."""
    needs_all_members: bool = False
    """Whether the command that clears the alarm may be refused while a member is still joining."""

    @property
    def is_reserved(self) -> bool:
        """True if members react to this alarm code. An application's extension must not raise such an alarm."""
        return self.is_measured or self.is_shared or self.level == "critical"


_MEMBERS_AND_QUORUM: Final = (
    AlarmKind(
        "member-down",
        is_measured=True,
        rank=5,
        meaning="""
            A member has not participated for 7 s. A host that has just joined has 10 minutes for its first start.
            """,
        remedy="""
            Take [the next step](../cluster/repair.md#the-next-step), which is usually to start the member's
            node.
            """,
        ends="""
            when the member is back or removed, and not when it only [loses its
            vote](../cluster/members.md#a-member-is-down-during-a-renewal)
            """,
    ),
    AlarmKind(
        "no-quorum",
        level="critical",
        is_measured=True,
        unready=Unready(2, "no quorum"),
        rank=3,
        meaning="""
            Too many voters are down or cannot write to their disks, so the cluster accepts no changes. Each node
            [answers Postfix by itself](../mail/greylisting.md#during-an-outage).
            """,
        remedy="""
            Start the voters that the text names, or free space on their disks. Only if they are gone for good, [recover
            the cluster](../cluster/repair.md#recover-from-a-lost-majority).
            """,
    ),
    AlarmKind(
        "no-leader",
        level="critical",
        is_measured=True,
        unready=Unready(3, "no leader"),
        rank=2,
        meaning="""
            A member has been unable to reach a leader for 7 s, although a majority of the voters is running. That
            member cannot make changes.
            """,
        remedy="""
            Fix the connections that the remedy names. If it names none, check the network, the disks and the load of
            the voters. The remedy may also offer a `raftcluster transfer` command, which moves the leadership to a
            voter that all voters reach.
            """,
    ),
    AlarmKind(
        "alone",
        level="critical",
        rank=4,
        meaning="""
            For 15 s, this node has had no leader, or has been connected to less than a majority of the voters. `status`
            on this host shows the alarm, but the alarm command and `health` report `no-quorum` or `no-leader` in its
            place, unless the node is still joining.
            """,
        remedy="""
            Take [the next step](../cluster/repair.md#the-next-step) that `status` shows on this host. If the host was
            removed or its cluster has ended, let it [go on alone](../cluster/members.md#leave-with-the-data), or
            [clear it](../cluster/members.md#clear-a-host).
            """,
    ),
    AlarmKind(
        "one-copy",
        is_measured=True,
        rank=6,
        meaning="""
            One of two voters has handed over its vote for [a planned stop](../cluster/members.md#a-planned-stop). The
            other voter decides alone, so the latest changes are on one disk only.
            """,
        remedy="Start the stopped node. It gets its vote back when it has caught up.",
    ),
    AlarmKind(
        "catching-up",
        is_measured=True,
        unready=Unready(4, "catching up"),
        rank=1,
        meaning="""
            For 7 s, a member has been fetching a snapshot, or has been more than 3 s behind the other members.
            Meanwhile it answers checks without the cluster.
            """,
        remedy="""
            This is normal after a member has joined or was down, and you only have to wait. If the alarm persists,
            check the member's disk and its load. Unless the text says that the member is slow to apply its log, also
            check the speed and MTU of its network connection.
            """,
    ),
    AlarmKind(
        "copy-outrun",
        meaning="""
            A member cannot catch up, because more changes have arrived during its snapshot transfer than the leader can
            [keep for it](limits.md#catching-up). The transfer restarts, and meanwhile the member answers checks
            without the cluster.
            """,
        remedy="Give that host a faster network or disk, or wait for an hour with less mail.",
    ),
    AlarmKind(
        "not-ready",
        rank=9,
        meaning="""
            The node has not shown in the last few seconds that it [can do its
            job](../cluster/monitoring.md#what-ok-means), and no other alarm says so. It does not trigger the alarm
            command.
            """,
        remedy="""
            This is normal for a moment after startup. If it persists, check that node's log. If the text says that the
            alarm monitor has stalled, restart the node.
            """,
    ),
    AlarmKind(
        "observers-down",
        meaning="""
            One or more [observers](../cluster/members.md#observers) have been silent for 7 s. One warning covers all of
            them. The quorum is not affected.
            """,
        remedy="""
            Start them, or check the network path to them. Remove an observer that is gone for good.
            """,
    ),
    AlarmKind(
        "observers-CODE",
        meaning="""
            One or more observers have the alarm with the code CODE. For example, `observers-storage` stands for
            [`storage`](#storage). This alarm is always a warning.
            """,
        remedy="Follow the entry for CODE on those hosts.",
    ),
    AlarmKind(
        "other-cluster",
        meaning="""
            A node of another cluster answers at the address of a member. Usually `raftcluster init` was run on that
            host by mistake.
            """,
        remedy="""
            If so, run `raftcluster destroy --keep-software` on that host, and make sure that the name you confirm is
            that of the unwanted cluster. Then [replace the member](../cluster/members.md) with the emptied host.

            The alarm also names a host that runs another cluster although it is on the roster, or was given up by
            `recover`. That host may have data that you need, so do not destroy it, but [let it
            rejoin](../cluster/repair.md#if-old-members-return).
            """,
    ),
    AlarmKind(
        "recovered",
        level="critical",
        is_shared=True,
        meaning="""
            `raftcluster recover` was run on another member, which continues as a separate cluster. This node still
            belongs to the old cluster, and accepts no changes.
            """,
        remedy="""
            Decide which side's data you keep, and
            [let the other side rejoin](../cluster/repair.md#if-old-members-return).
            """,
    ),
    AlarmKind(
        "yielding",
        level="critical",
        rank=10,  # The alarm `other-cluster` has the next step.
        meaning="""
            This node was recovered or restored, but accepts no changes while the host that the text names runs the
            original cluster, or one that was recovered later.
            """,
        remedy="""
            Stop the side whose data you give up, and [let it rejoin](../cluster/repair.md#if-old-members-return).
            """,
    ),
    AlarmKind(
        "destroy-waits",
        is_shared=True,
        meaning="""
            `raftcluster destroy` was run, but the destruction cannot finish until a majority of the voters has
            confirmed it.
            """,
        remedy="""
            Start the members that are down. If they are gone for good, stop the node on each remaining host, and
            [delete it](../cluster/members.md#clear-a-host). To keep the data after all, stop the nodes and
            [recover](../cluster/repair.md#recover-from-a-lost-majority).
            """,
    ),
)

_NETWORK: Final = (
    AlarmKind(
        "link-down",
        is_measured=True,
        meaning="""
            Two members are running, but for 14 s they have had one of these faults:

            * They have no link, although a third member reaches both. Two observers count only if one of them runs
              the quarantine.
            * They have a link, but one of them cannot open an additional connection, as for held mail, a snapshot or a
              status. Connections to an arbiter or an observer count only if it runs the quarantine, because it may
              otherwise be [behind NAT](../cluster/install.md#without-a-forwarded-port).
            """,
        remedy="""
            Check the network and the firewalls on the path that the alarm names. If the node's own firewall on the
            other host [does not admit the address](../cluster/install.md#hosts-with-several-addresses), let the
            host connect from its advertised one.
            """,
    ),
    AlarmKind(
        "link-slow",
        is_measured=True,
        meaning="""
            For 30 s, round trips between two members have taken more than 0.3 s, and 50 % longer than their distance
            explains. More than 0.75 s always counts. That can cause needless leader elections.
            """,
        remedy="Check the network between the two hosts, and their load.",
    ),
    AlarmKind(
        "link-unstable",
        is_measured=True,
        meaning="Two members have lost their connection 5 times within 2 minutes.",
        remedy="""
            Check their logs to see whether one of the nodes keeps crashing. If not, check the network and the firewalls
            between them.
            """,
        ends="30 s after the last 2 minutes have had fewer losses",
    ),
    AlarmKind(
        "not-receiving",
        is_measured=True,
        meaning="""
            A member is connected to another member, but has received none of that member's regular reports for 9 s.
            """,
        remedy="""
            Check the load and the disk of the silent member. Then check the network between them, which may be too
            slow, or drop large packets because of a wrong MTU.
            """,
    ),
    AlarmKind(
        "lookup",
        is_measured=True,
        is_obstacle=True,
        meaning="""
            For 7 s, a node has been unable to resolve the host name of a member. The node uses the member's last known
            address meanwhile, also after a restart, and so may not find a member that is new or has moved.

            A container's name disappears when the container stops. So if nobody reaches a member, and the name server
            answers that its name does not exist, or still resolves other members' names, you get
            [`member-down`](#member-down) instead.
            """,
        remedy="""
            Correct DNS or `/etc/hosts` on the host that the alarm names. Or give the member an IP address with
            `raftcluster members move NAME ADDRESS:PORT`.

            The alarm is also raised, after 2 s, on a host that has lost the IP address at which the other members dial
            it. They then cannot fetch held mail from it. [Change its address](../cluster/members.md#change-an-address)
            as the text says.
            """,
    ),
    AlarmKind(
        "firewall",
        short_remedy="install nftables on that host, and run its node as root or with CAP_NET_ADMIN",
        meaning="""
            The node cannot update [its nftables rules](../cluster/install.md#ports-and-firewall). The rules may keep
            out a host that has joined or moved.
            """,
        remedy="""
            Install nftables on that host, and run the node as root or with `CAP_NET_ADMIN`.
            """,
    ),
    AlarmKind(
        "firewall-foreign",
        is_obstacle=True,
        meaning="A firewall rule that does not belong to raftcluster blocks the cluster's port on this host.",
        remedy="Open the port for the other members. The text has the command for that.",
    ),
)

_DISKS_AND_DATA: Final = (
    AlarmKind(
        "disk-low",
        is_measured=True,
        meaning="The file system of a node's data directory has less than 10 % and less than 1 GiB free.",
        remedy="""
            Free some space before the disk is full. If the node's data file has grown, you may
            [get space back](../cluster/repair.md#get-disk-space-back) from it.
            """,
    ),
    AlarmKind(
        "volume",
        meaning="""
            A node's data directory is on tmpfs, FUSE, a network file system or a `volatile` overlay, so the node can
            lose changes that it has acknowledged. A directory in `/tmp` or in `TMPDIR` is a trial, and raises no alarm.
            """,
        remedy="""
            Stop the node, and move its directory to a local disk. In a container, use a persistent volume.
            """,
    ),
    AlarmKind(
        "storage",
        level="critical",
        is_measured=True,
        unready=Unready(1, "the disk does not take writes"),
        meaning="""
            A node cannot store changes, and so cannot vote. Its disk is full, has failed, or has not responded for 5 s.
            """,
        remedy="""
            If [the disk is full](../cluster/repair.md#a-full-disk), free some space. If the disk hangs, look at
            `dmesg`, and see whether the file system is frozen. In both cases the node resumes automatically. If a write
            has failed, the node stops: repair the disk, and start the node again.
            """,
    ),
    AlarmKind(
        "background",
        unready=Unready(6, "background work fails"),
        repair="fix the reported cause, or else report it as a bug",
        needs_restart=True,
        short_remedy=(
            "fix the cause shown in that node's log, or report its traceback as a bug, and restart the node"
            " if the alarm persists"
        ),
        meaning="""
            Some of the node's background work is not getting done. The node's log has the errors.

            * **The attempts keep failing.** [A job](../cluster/monitoring.md#what-ok-means) has failed three times in a
              row, and has not succeeded within 5 s. The node retries it.
            * **A socket is gone.** The file of the control, group, worker or policy socket was deleted or replaced, and
              the node has been unable to recreate it for 5 s.
            * **A step has not advanced.** A job has been hanging for 30 s.
            * **A thread has failed.** It has hit a bug, and retries.
            * **A thread has ended.** It has hit a bug, and does not restart automatically.
            """,
        remedy="""
            Fix the cause if the text or the log names one, such as a folder that the node may not write to. For a step
            that hangs, look at `dmesg`. Otherwise report the bug with its traceback. If the alarm persists, restart the
            node.
            """,
    ),
    AlarmKind(
        "backup",
        meaning="""
            A scheduled backup has failed, has not advanced for 2 minutes, or [lacks held
            messages](../cluster/backup.md#if-no-host-has-an-intact-copy-of-a-message) that it should contain.
            """,
        remedy="""
            After a failure, fix the cause that the text names, such as a full disk or a folder that the node may not
            write to. The node tries again every minute.
            """,
        ends="with the next complete backup, or when the schedule is turned off",
    ),
    AlarmKind(
        "unmerged",
        meaning="""
            Data that this host has [brought along](../cluster/members.md#what-each-step-does-with-the-data) in a join,
            such as queued jobs, has not reached the cluster yet. It waits in the folder `merge/`.
            `health` and `status` show this alarm only on that host.
            """,
        remedy="Upgrade the other members, or restore the quorum, as the text says. Do not clear this host before.",
        short_remedy="do not clear this host before it is merged",
    ),
    AlarmKind(
        "diverged",
        is_shared=True,
        is_advised=True,
        meaning="""
            The tables of one member [differ](../cluster/repair.md#tables-that-differ) from those of the majority. That
            member has stopped.
            """,
        remedy="Check its disk, and then run `raftcluster rejoin` on its host.",
    ),
    AlarmKind(
        "tables-differ",
        level="critical",
        is_shared=True,
        needs_all_members=True,
        command="verify",
        meaning="""
            The members have different data in a table, and no majority shows which data is right. All nodes keep
            running.
            """,
        remedy="""
            Start the voters that are down. If the alarm persists, run `raftcluster verify`, and [decide which node is
            right](../cluster/repair.md#no-majority-shows-which-node-is-right).
            """,
    ),
    AlarmKind(
        "rolled-back",
        is_shared=True,
        is_advised=True,
        meaning="""
            A member was [rolled back to a VM snapshot](../cluster/repair.md#hosts-rolled-back-to-a-vm-snapshot) or to a
            copy of its data directory, and lacks changes that it had acknowledged. That member has stopped.
            """,
        remedy="""
            Run `raftcluster rejoin` on its host. If the other voters are too few, as in a cluster of two,
            [recover the cluster](../cluster/repair.md#recover-from-a-lost-majority) on one of them instead.
            """,
    ),
    AlarmKind(
        "forked",
        level="critical",
        is_shared=True,
        is_advised=True,
        meaning="""
            Split brain: hosts were rolled back to a VM snapshot, and accepted changes before they noticed. The two
            versions of the data cannot be merged.
            """,
        remedy="""
            [Choose the version to
            keep](../cluster/repair.md#split-brain-after-a-rollback), and let the
            other hosts rejoin.
            """,
    ),
)

_CERTIFICATES_AND_CLOCKS: Final = (
    AlarmKind(
        "certificate-expiring",
        is_measured=True,
        needs_all_members=True,
        command="certs rotate",
        meaning="""
            The members' certificates expire in less than 21 days, although the cluster should have [renewed
            them](../cluster/members.md#certificates) when 30 days were left. The alarm begins after 30 s.
            """,
        remedy="""
            Run `raftcluster certs show` to see whether a renewal is stuck, and fix the causes of any other alarms. Then
            run `raftcluster certs rotate`.
            """,
    ),
    AlarmKind(
        "certificate-expired",
        level="critical",
        meaning="""
            This node's certificate has expired, usually because [the cluster was off for
            months](../cluster/members.md#the-whole-cluster-was-off-for-months).
            """,
        remedy="""
            Check the clocks, and start the other members. The cluster then renews the certificates.
            """,
    ),
    AlarmKind(
        "certificate-not-yet-valid",
        meaning="""
            This node's certificate is dated in the future. Either the clocks were ahead when the certificate was made,
            or this host's clock is more than an hour behind. Hosts cannot join meanwhile.
            """,
        remedy="""
            Correct the clocks. If the date of the certificates is wrong, the leader renews them once a majority of
            the voters runs.
            """,
    ),
    AlarmKind(
        "endorsements",
        is_shared=True,
        is_advised=True,
        meaning="""
            A renewal of the certificates is stuck. A majority of the voters of the previous certificates must *endorse*
            (sign) the next ones, and too few have done so.
            """,
        remedy="""
            Start the members whose signatures are missing. If they are gone for good,
            [recover the cluster](../cluster/repair.md#recover-from-a-lost-majority).
            """,
    ),
    AlarmKind(
        "key-lost",
        is_advised=True,
        meaning="""
            The cluster has issued a certificate to this node, but the private key for it is not in the node's data
            directory.
            """,
        remedy="""
            Let the node [rejoin](../cluster/repair.md#rejoin), which gives it another key.
            """,
    ),
    AlarmKind(
        "clock",
        is_measured=True,
        meaning="""
            The clock of a host differs by more than 5 s from the median of all members' clocks. Or cluster time is more
            than twelve hours from all clocks: then follow the steps for time that is
            [behind](../cluster/repair.md#cluster-time-is-behind) or
            [ahead](../cluster/repair.md#cluster-time-is-ahead).

            Mail keeps flowing. Greylisting measures its waits in [cluster time](../glossary.md), so a wrong clock
            changes a wait by at most 5 %. The host's mail log and events do show its wrong times. If the host is the
            leader, it hands the leadership to another voter.
            """,
        remedy="Synchronize the clock, for example with chrony or systemd-timesyncd.",
    ),
)

_FORMING_AND_SETTINGS: Final = (
    AlarmKind(
        "forming",
        meaning="""
            The hosts form their cluster from a [roster](../cluster/forming.md#by-roster), and have been stuck for 30 s.
            Either a majority of the listed hosts has not joined yet, or the cluster waits for its certificates, or a
            listed host keeps failing to join.
            """,
        remedy="""
            Start all listed hosts, and take those off the roster that are gone for good. On a host that does not join,
            `raftcluster status` [says why it waits](../cluster/forming.md#when-a-host-waits).
            """,
    ),
    AlarmKind(
        "peers",
        meaning="""
            The [roster](../cluster/forming.md#changing-the-hosts) does not match the cluster, in one of two ways:
            """,
        remedy="""
            * The members have different lists of peers or different secrets, or one of them has a wrong name for the
              cluster. No host can join meanwhile. Give all hosts the same settings, and restart them one at a time.
            * A member is not on the list. Add it to the list on all hosts, give it its listed name with
              `raftcluster members rename`, or remove it with `raftcluster members remove`.
            """,
    ),
    AlarmKind(
        "mark",
        meaning="""
            A host could not write its [marker file](../cluster/forming.md#the-marker-file). If the host ever starts
            without its data, it could found a second cluster.
            """,
        remedy="Set `RAFTCLUSTER_MARKS` to a folder that the node's user may write to, and restart the node.",
    ),
    AlarmKind(
        "exposed",
        meaning="""
            Others could join the cluster, or misuse a node. Either [the roster's
            secret](../cluster/forming.md#the-secret) is easy to guess or open to every user of the host, or the node
            runs as root in a directory that belongs to another user.
            """,
        remedy="""
            Do what the text says, and restart the node. If somebody may have read the secret, change it on all hosts.
            """,
    ),
    AlarmKind(
        "variables",
        meaning="""
            An environment variable for `raftcluster serve` does not have the effect that you probably intended:

            * Its name is misspelled.
            * `RAFTCLUSTER_EXTENSION` is neither yes nor no.
            * `RAFTCLUSTER_FIREWALL` and `RAFTCLUSTER_NO_FIREWALL` both say no.
            * A comment has become a part of `RAFTCLUSTER_ALARM_COMMAND`.
            """,
        remedy="Correct or remove the variable, usually in `/etc/default/raftcluster`, and restart the node.",
    ),
    AlarmKind(
        "config",
        meaning="""
            A host cannot put a value of the configuration into effect. It cannot write a [shared
            table](../mail/shared-tables.md#when-postfix-sees-a-change), or a function that your program gave to
            `config.apply` has failed or has not returned for 30 s, in the node or in a worker. Or your program's type
            refuses a stored value, so `config.load` uses an earlier one.
            """,
        remedy="""
            Correct the value, or fix the cause that the text names. The node or the worker retries automatically. If a
            function never returns, give its blocking calls a timeout, and restart its process.
            """,
    ),
)

_GREYLISTING_AND_POSTFIX: Final = (
    AlarmKind(
        "degraded",
        level="critical",
        is_measured=True,
        unready=Unready(5, "checks are answered without the cluster"),
        rank=7,
        meaning="""
            For 5 s, most checks at a member have [failed](../cluster/monitoring.md#failed-checks). Mail
            [passes or waits](../mail/greylisting.md#during-an-outage) without the cluster. While no mail arrives, the
            member's own probes count as checks.
            """,
        remedy="""
            Look at the other alarms first. Then check that member's status and log, and the disks and the load of all
            members.
            """,
        ends="when the cluster decides most checks again, or after 30 s in which no check and no probe has failed",
    ),
    AlarmKind(
        "checks-late",
        is_measured=True,
        rank=8,
        meaning="""
            At least a tenth of a member's checks have [failed](../cluster/monitoring.md#failed-checks), throughout the
            last 16 s or the last minute. Usually the cluster decided them too late.
            """,
        remedy="""
            Look at that member's status and log. Then check the disks, the network and the load of the members. If they
            are inherently slow, allow more time with `raftcluster serve --deadline`.
            """,
        ends="30 s after the share of such checks has fallen below a tenth",
    ),
    AlarmKind(
        "training",
        command="greylist settings training=false",
        meaning="The greylist setting `training` is `true`, so all mail passes without delay.",
        remedy="To greylist again, run `raftcluster greylist settings training=false`.",
    ),
    AlarmKind(
        "dns",
        meaning="""
            A node has no name server, or none of its name servers answers within a second. The node greylists without
            [SPF](../mail/greylisting.md#spf) and without block lists.
            """,
        remedy="Fix the host's resolver, or name a working one with `raftcluster serve --nameserver`.",
    ),
    AlarmKind(
        "dnsbl",
        meaning="""
            A DNS block list refuses this host's queries, does not answer, does not exist, or lists every address.
            """,
        remedy="""
            Check the list's name in the greylist setting `dnsbl`, or remove the list from that setting. Some lists
            refuse queries that come through a public resolver: use a resolver of your own for them.
            """,
    ),
    AlarmKind(
        "postfix",
        command="postfix check",
        meaning="""
            A setting of this host's Postfix loses or stalls mail on its way to the policy server or the quarantine. Or
            Postfix relies on something that the node does not do, usually because the node was started without one of
            its options: Postfix reads shared tables that the node does not write, or no program listens at its policy
            server or its quarantine. Or marked mail is delivered, because a new value of `header_checks` or
            `milter_header_checks` has dropped the quarantine's rule.
            """,
        remedy="""
            Run [`raftcluster postfix check`](../mail/postfix.md#check) on that host, and follow its remedies.
            """,
    ),
    AlarmKind(
        "postfix-unchecked",
        meaning="""
            The node has failed twice in a row to check the settings of Postfix, for example because its user cannot
            read `main.cf`. A wrong setting would go unnoticed. A host without Postfix does not raise this alarm.
            """,
        remedy="Run `raftcluster postfix check` on that host as the node's user, and fix what it reports.",
    ),
    AlarmKind(
        "maillog",
        short_remedy=(
            "check that the disk of that host works and has free space, and that the node may write to the folder "
            "maillog/ in its data directory; if the alarm persists, restart the node"
        ),
        meaning="""
            A node cannot write its [mail log](../mail/mail-log.md), a write has not returned for 30 s, or the node may
            have lost entries because its disk failed.
            """,
        remedy="""
            Check that the disk of that host works and has free space, and that the node may write to the folder
            `maillog/` in its data directory. If the alarm persists, restart the node.
            """,
        ends="when the node has written its mail log again; after a failed disk, only with a restart",
    ),
    AlarmKind(
        "maillog-export",
        meaning="""
            For a minute, a node has been unable to export its [mail log](../mail/mail-log.md), or the destination has
            accepted nothing.
            """,
        remedy="Check that the destination is running, and that this host can reach it.",
    ),
)

_SHARED_TABLES: Final = (
    AlarmKind(
        "files-late",
        meaning="""
            A write to a host's folder of [shared tables](../mail/shared-tables.md#when-postfix-sees-a-change) has not
            finished for 30 s. Postfix on that host keeps using the previous files.
            """,
        remedy="Look at `dmesg` on that host, and see whether the file system is frozen.",
    ),
    AlarmKind(
        "files-unusable",
        meaning="""
            The configuration of Postfix names a shared table that does not exist, names it with the wrong type, or uses
            it as a source of commands.
            """,
        remedy="""
            Store the missing table, or correct [the way Postfix names it](../mail/shared-tables.md#names-and-types).
            """,
    ),
)

_QUARANTINE: Final = (
    AlarmKind(
        "quarantine-full",
        meaning="""
            The quarantine has reached 90 % of one of its [limits](../mail/quarantine.md#retention-and-limits), or
            already refuses mail. Mail that it refuses waits in the queue of Postfix.
            """,
        remedy="""
            Discard held mail, or raise the limit that the text names. Or run
            `raftcluster quarantine settings when_full=evict`, which lets the cluster delete the oldest messages to make
            room. If the text says that the disk is nearly full, free space there.
            """,
    ),
    AlarmKind(
        "quarantine-loop",
        meaning="""
            A message that you released came back, and is held again. Postfix ran its filters on the port to which the
            node hands released mail.
            """,
        remedy="""
            Turn off the filters on that port, as the [setup of the quarantine](../mail/quarantine.md) shows. Then
            release the message again, with the id that the text names.
            """,
        ends="with the next release on that host",
    ),
    AlarmKind(
        "quarantine-copies",
        needs_all_members=True,
        repair="get the missing copies as the cause says, if a host still has them",
        meaning="""
            Some held messages do not have all their [copies](../mail/quarantine.md#copies). The text says how many
            messages are in which of these states:
            """,
        remedy="""
            * **Left to fetch:** this host is still fetching them. Do not empty or replace any host yet. If the number
              does not fall, follow `raftcluster status`: a member may be down, or [new connections to it may
              fail](#link-down).
            * **On no linked member:** no member that this host reaches has them. Start the members that are down.
            * **On no member:** start the host that received them with `--quarantine`, or discard them. Otherwise the
              alarm lasts until they expire. If that host was removed, keep its data, which has the only copies.
            * **Damaged on this host:** no member that this host reaches has an intact copy. Run `raftcluster verify`.
            * **On this host only:** for 30 s, this host has had the only copy. Keep its disk, and run another member
              with `--quarantine`.
            """,
    ),
    AlarmKind(
        "quarantine-former",
        meaning="""
            After a `restore` or `recover`, a host has found held mail of which the cluster has no record. The node has
            [moved that mail](../mail/quarantine.md#files-without-an-envelope) to the folder `quarantine-former/` in its
            data directory. The cluster cannot release it. Postfix may have sent some of it again, so look for a message
            in the quarantine first.
            """,
        remedy="""
            To deliver a message, remove the spam header that sends it to the quarantine, and run
            `sendmail -i RECIPIENT < FILE`. Then delete the files.
            """,
        ends="when the folder is empty",
    ),
)

_YOUR_OWN_PROGRAM: Final = (
    AlarmKind(
        "machine",
        is_shared=True,
        meaning="""
            Within the last minute, one of your [state machines](../python/extensions.md#failures) has failed, or has
            taken 0.5 s or more for one log entry or one query.
            """,
        remedy="""
            Fix the state machine that the text names. If `health` says that it "has not returned", a restart alone does
            not help: see [a command that never returns](../python/extensions.md#a-command-that-never-returns).
            """,
        ends="a minute after the last such fault, or with the upgrade",
    ),
    AlarmKind(
        "extension",
        meaning="""
            A hook of one of your [extensions](../python/extensions.md) raises an exception, takes more than a
            second, or returns a wrong value.
            """,
        remedy="Fix the hook. The node's log has the details.",
    ),
    AlarmKind(
        "workers-refused",
        meaning="""
            Within the last minute, the node has refused a worker's connection, because it has no more [open
            files](limits.md#open-files) to spare. The calls of that worker fail, and its checks follow the setting
            `on_unavailable`.
            """,
        remedy="""
            Raise the node's hard limit on open files, with `LimitNOFILE=` in its systemd unit or with `ulimit -n`, and
            restart it. Or run fewer workers, or fewer threads in each.
            """,
        ends="a minute after the last refusal",
    ),
    AlarmKind(
        "features",
        meaning="""
            The cluster was restored from a backup whose data needs certain features, and your program has not declared
            that it supports them.
            """,
        remedy="""
            Name the features that your program supports with `features=[...]`, or name the program with `--app`.
            Then restart the node.
            """,
    ),
    AlarmKind(
        "incompatible",
        meaning="This node runs a program whose product name differs from that of the cluster.",
        remedy="""
            Start the right program on that host. If you have renamed your product, run the
            `raftcluster members rename-product` command that the text shows.
            """,
    ),
    AlarmKind(
        "engine",
        meaning="""
            The node was opened with `allow_other_engine`, and runs with a version of pysyncobj that raftcluster was not
            tested with.
            """,
        remedy="Install the version that the text names, and restart the node.",
    ),
    AlarmKind(
        "interpreter",
        meaning="""
            The node cannot start the Python process that signs certificates. As long as this node is the leader, the
            certificates are not renewed, and they will expire.
            """,
        remedy="Name a working Python with `raftcluster.set_interpreter`, and restart the program.",
    ),
)

TOPICS: Final = {
    "Members and quorum": _MEMBERS_AND_QUORUM,
    "Network": _NETWORK,
    "Disks and data": _DISKS_AND_DATA,
    "Certificates and clocks": _CERTIFICATES_AND_CLOCKS,
    "Forming and settings": _FORMING_AND_SETTINGS,
    "Greylisting and Postfix": _GREYLISTING_AND_POSTFIX,
    "Shared tables": _SHARED_TABLES,
    "Quarantine": _QUARANTINE,
    "Your own program": _YOUR_OWN_PROGRAM,
}
"""Maps each heading of the reference page to its alarms."""
KINDS: Final = {kind.code: kind for kinds in TOPICS.values() for kind in kinds}
"""The catalog entries by alarm code."""


def kind_of(code: str) -> AlarmKind:
    """Return the catalog entry for `code`.

    A code that is not in the catalog, such as that of an extension, an error or a later release, is a plain warning.
    """
    return KINDS.get(code) or AlarmKind(code, meaning="", remedy="")
