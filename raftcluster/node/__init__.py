"""One running node: this package builds its parts, starts them in order, and closes them again.

Begin with `CoreNode.__init__` in `node`, which lists the steps of the start. The rest of that class is what programs
call. The parts themselves, such as the consensus and the membership, are in packages of their own.

These modules build the node:

* `startup` checks and updates the data directory.
* `storage` opens the log, the tables and the event log.
* `replication` joins the storage, the links and the state machines to a replica.
* `membership` builds the parts that admit members and renew certificates. It uses `voters` to change who votes, and
  `firewall_rules` to say which hosts may connect.
* `exclusions` keeps out members whose disk was rolled back or whose tables differ.
* `extensions` calls the hooks of the node's extensions.
* `surroundings` has the few things that a test cluster replaces.

These modules are about leadership:

* `leader_view` tells who leads, and moves the leadership.
* `leader_wishes` reads where the operator wants the leadership.
* `arbiter` passes the leadership on from a node that is only meant to vote.

These modules tell the operator what happens:

* `status` describes this node, and `overview` collects the status of all members.
* `auditor` records events, and `change_feed` gives it those of the audit trails.
* `audit_log` reads the latest changes, with their authors and reasons.
* `alarms` finds and announces the conditions that need an operator.
"""
