"""A deterministic simulation of whole clusters: the real replica under a virtual clock, network and disk.

`python -m tests.simulation --help` runs it. One seed is one run; everything that is random comes from it.

================  ======================================================================================
scheduler         virtual time, the event queue, and the only source of randomness
network           connections that break, stall, and lose or duplicate messages
disk              two stores per process with random latency; a crash keeps a prefix of the writes
process           one node: a replica and the loop that drives it
machines          a small state machine that reveals reordered, repeated and undone writes
workload          clients that retry operations under one id, and make three kinds of reads
requests          client commands for leases, notifications, lists and held messages
objects           clients of a Dict, a Counter and a Queue, whose history must be linearizable
faults            fault injection, and an operator who changes the voters and the leader
replacement       the replacement of one member with another
stops             planned stops
profiles          the faults and the workload of each kind of run
checker           Raft's safety properties; shares no code with the replica
reference         the reference model, which applies every committed entry independently
progress          liveness: a connected majority with working disks commits within seconds
health            each process's reported health, and whether its clients get results
timekeeping       cluster time compared with true time
services          invariants of the greylist, leases, notifications, lists and held messages
reconciler        one node's membership reconciler, with the product's decisions
membership        all reconcilers, certificate dates, and an operator who adds and removes hosts
observers         invariants and mutations for observers
simulation        one run: a fault phase, a healing phase, and the final checks
light_cluster     a light cluster for faults that Raft does not survive by itself
rollbacks         any subset of the nodes is rolled back to an earlier disk
clones            a copy of a disk runs beside its original, and takes over some of its links
damage            rows are altered, lost or added on some disks, or applied differently
scripted_cluster  clusters in which a test delivers or drops every message
mutation          for each guard, a seed or a schedule that fails without it
search            finds a seed that reveals a defect
counting          exactly-once counters while the leader is killed repeatedly
targets           measurements of the quantitative guarantees
soak              hours of virtual time, to find unbounded growth
================  ======================================================================================
"""
