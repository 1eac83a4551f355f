"""Helpers, fixtures and stand-ins that the tests of several packages share.

A test takes the cheapest of these that can show its point:

* `local_host.LocalHost` and `MachineHost` apply commands to tables in memory, without Raft. `builders` puts a
  feature's API on top of them.
* `cluster_nodes.MembershipCluster` has real certificates and links, and a stand-in for Raft.
* `raftcluster.testing.Cluster` has real nodes in the test's process. Its variant `clusters.Cluster` has a real site's
  timing, and lets a test break them.
* `served.ServedCluster` has a process of `raftcluster serve` for each node.
* `crashes.cluster.CrashingCluster` has processes that crash at failpoints.
* `tests.chaos.cluster.ChaosCluster` gives each process a network namespace and a disk that can fail. It needs root.

The example tests of the newest release also run with these helpers (see tests/released/programs/own_tests.py), so the
names that they use, such as `Child.tell` and `gateways.started`, must stay.
"""
