"""Alarms: conditions that need an operator. Each is announced once per cluster, or per side of a partition.

`catalogue` lists the built-in alarms. A node's components report their current faults through `alarms()`, and a fault
that persists becomes an alarm. The thread in `monitor` loops over these steps:

1. `sampler` measures the node's state, and gets the state of the disk from `disk_watch`.
2. `conditions` detects problems in a single sample, and contains the alarm texts. `progress` detects problems that show
   only in a series of samples.
3. `tracker` merges these findings with the other members' reports, and decides which node announces them. It uses
   `debouncer` to wait until a condition has persisted, and `ledger` to remember what was announced.
4. `outlets` runs the operator's alarm command and publishes a notification.

`alarm` defines the alarm type. `fitness` decides from a status whether the node can do its job, mainly from how long
ago the node was last up to date. `health` combines that result with the alarms, for monitoring systems. `first_cause`
chooses the operator's next step.
"""
