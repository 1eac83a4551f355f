"""The greylist, `node.greylist`: mail of an unknown triplet is deferred until its sender retries, at any node.

Begin with `api`, whose head names the steps of a check, then read `request` and `decider`. `machine/` has the
replicated state. `lists/` exempts mail, or enforces a wait. `dns/` looks up SPF records and block lists. `importers/`
reads the data of other greylisters, and no check uses it. DESIGN.md explains what happens without the cluster.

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
