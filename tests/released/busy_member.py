"""A member that uses `once`, a queue, a rate limit and notifications: `python -P busy_member.py PATH`.

The version of raftcluster is given as PYTHONPATH. If PATH does not exist, the first line of input names a function of
`CREATIONS` and its arguments. Each further line names an action and its arguments, and the outcome is printed as JSON.
"""

import json
import sys
from pathlib import Path

import raftcluster
from raftcluster import Node, RaftclusterError, TryAgain, once
from raftcluster.consensus.operations import Ring
from raftcluster.objects import Counter, Queue, RateLimit, command

TIMEOUT = 60.0


class Orders(Counter, name="orders"):
    @command
    def follow(self, key: str) -> int:
        if not self.get(key):
            raise TryAgain("there is no order yet")
        return self.add(1, key)


class Jobs(Queue[str], name="jobs"): ...


class Limits(RateLimit, name="limits"): ...


def machines():
    return [Orders(), Jobs(), Limits()]


def found(path, **place):
    raftcluster.init(path, cluster="site", mail=False, **place)


def join(path, founder_port, token, **place):
    raftcluster.join(path, address=("127.0.0.1", int(founder_port)), token=token, machines=machines(), **place)


def restore(path, file, **place):
    raftcluster.restore(path, file, machines=machines(), firewall=False, **place)


CREATIONS = {"found": found, "join": join, "restore": restore}


class Actions:
    def __init__(self, node):
        self.node = node
        self.orders = Orders(node, deadline=TIMEOUT)

    def order(self, key):
        with once(f"order/{key}"):
            return self.orders.add(1, key)

    def follow(self, key):
        with once(f"follow/{key}"):
            return self.orders.follow(key)

    def is_held_back(self, key):
        """Return whether a failed job has to wait. It has failed so often that its backoff outlasts the test."""
        jobs = Jobs(self.node, deadline=TIMEOUT)
        jobs.put(key)
        for _ in range(10):
            job = jobs.take()
            jobs.fail(job.id, job.attempt, delay=0)
        job = jobs.take()
        jobs.fail(job.id, job.attempt)
        is_held_back = jobs.take() is None
        jobs.acknowledge(job.id)
        return is_held_back

    def has_own_windows(self, key):
        limits = Limits(self.node, deadline=TIMEOUT)
        return limits.take(key, limit=5, seconds=3600) == limits.take(key, limit=5, seconds=7200)

    def escalates(self, key):
        publish = self.node.notifications.publish
        return publish("info", "low", key=key) != publish("critical", "full", key=key)

    def take(self, key):
        return Limits(self.node, deadline=TIMEOUT).take(key, limit=5, seconds=3600)

    def invite(self, name):
        return str(self.node.members.invite(name))

    def voters(self):
        return sum(each.role == "voter" for each in self.node.members.list())

    def enabled(self):
        return [each.name for each in self.node.members.features() if each.enabled]

    def verify(self):
        return self.node.verify().verdict

    def backup(self, file):
        self.node.backup(file)

    def kept(self):
        """Return the number of results that this node keeps for a day. The ring would hide their loss from a retry."""
        rows = self.node._runtime.call(lambda replica: replica.applier.overlay.scan(Ring.FULL_NAME, limit=10**6))
        return sum(key.startswith(b"result/") for key, _ in rows)


def main(path):
    if not Path(path).exists():
        how, port, *arguments = input().split()
        CREATIONS[how](path, *arguments, node=Path(path).name, listen=("127.0.0.1", int(port)))
    with Node.open(path, machines=machines(), ready_seconds=TIMEOUT) as node:
        actions = Actions(node)
        print(raftcluster.__file__, flush=True)
        for line in sys.stdin:
            name, *arguments = line.split()
            try:
                outcome = getattr(actions, name)(*arguments)
            except RaftclusterError as error:
                outcome = error.code
            print(json.dumps(outcome), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
