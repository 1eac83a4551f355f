"""The greylist, `node.greylist`: mail of an unknown triplet is deferred until its sender retries, at any node.

To follow a check, begin with `stages/`. DESIGN.md gives the reasons for the decisions that concern several files.

==============  =========================================================================================
`api`           is what a program calls. `remote`, `signatures` and `worker` offer it to other processes.
`stages/`       takes each check from its mail to its answer.
`request`       makes the command of a check, and `verdict` and `reply` are its answer.
`machine/`      has the replicated records and settings, and decides a check on every node.
`envelope/`     has the forms of addresses, and judges the names of clients.
`lists/`        exempts mail or enforces a wait, by the operator's entries.
`exempt/`       exempts mail out of the box.
`dns/`          looks up SPF records and block lists.
`inherited/`    finds the records of a previous greylister, which `importers/` has read from its files.
`local/`        decides without the cluster.
`settings/`     keeps the settings at hand.
`explain/`      tells the verdict that a mail would get.
`records/`      lists, forgets, exports and adds records outside a check.
`extension`     joins all this to a node, with `activity`, `audit`, `panels` and `web/` for its operator.
==============  =========================================================================================

A verdict that is not degraded follows from a committed record, or its reason says why no record was needed. With the
setting `replicate` off, it follows from this node's own record, joined with the committed one.
"""

from raftcluster.internal import former_names

# Programs may import these modules by their former paths, because they have the classes of the API's parts, or because
# the reference has named them.
former_names.register(
    {
        f"{__name__}.correspondents": f"{__name__}.records.correspondents",
        f"{__name__}.explanation": f"{__name__}.explain.explanation",
        f"{__name__}.record_file": f"{__name__}.records.record_file",
        f"{__name__}.records_api": f"{__name__}.records.api",
        f"{__name__}.remote_lists": f"{__name__}.lists.remote",
        f"{__name__}.remote_records": f"{__name__}.records.remote",
    }
)
