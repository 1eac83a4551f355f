"""Alarms are conditions that need an operator. Each one is announced once for the whole cluster.

`catalogue` has every kind of alarm. The parts of a node report their present faults with `troubles()`, and a *trouble*
that lasts becomes an alarm. The thread of `monitor` repeats these steps:

1. `sampler` measures the node's state. `disk_watch` tells it about the disk.
2. `conditions` finds what is wrong in one sample, and has the texts. `progress` finds what only a series of samples
   shows.
3. `tracker` joins these findings with the reports of the other members, and decides which node announces them. It uses
   `debouncer` to wait until a condition has lasted, and `ledger` to remember what was announced.
4. `outlets` runs the operator's command, and publishes a notification.

`alarm` defines an alarm itself. `fitness` judges from a status whether the node can do its job, for which `state_age`
measures the main evidence. `health` joins that judgement with the alarms, for monitoring systems. `first_cause`
chooses the one next step.
"""
