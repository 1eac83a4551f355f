"""An extension that raises an alarm when a periodic job has not been done in time, on whichever host it should run.

    raftcluster.Service(directory, extensions=[Watchdog])                           # in each host's main process
    raftcluster.Worker(directory).call("watchdog.done", job="backup", within=3600)  # at the end of the job

docs/python/extensions.md explains it.
"""

from dataclasses import dataclass

from raftcluster import Rejected
from raftcluster.extension import Call, Extension, NodeContext
from raftcluster.objects import Replicated, Table, command, read

MOST_JOBS = 100


class JobRefused(Rejected):
    """The job cannot be watched."""

    code = "job-refused"


@dataclass(frozen=True)
class Run:
    """The last run of a job: its host, and the cluster time by which the next one is due."""

    host: str
    due: float


class Jobs(Replicated, name="watchdog"):
    """The last run of each job, which all hosts know."""

    errors = (JobRefused,)
    runs = Table(Run)

    @command
    def record(self, job: str, host: str, within: float) -> None:
        if not within > 0:
            raise JobRefused(f"{job} cannot be due in {within} s", subject="within", remedy="give a positive number")
        if job not in self.runs and len(self.runs) >= MOST_JOBS:
            raise JobRefused(f"{MOST_JOBS} jobs are watched already", subject=job, remedy="forget one")
        self.runs[job] = Run(host, self.now + within)

    @command
    def forget(self, job: str) -> bool:
        return self.runs.delete(job)

    @read
    def overdue(self) -> dict[str, str]:
        """Return the jobs that are late, each with the host of its last run."""
        return {job: run.host for job, run in self.runs.items() if run.due < self.now}


class Watchdog(Extension):
    """Lets workers report their jobs, and tells the operator of those that are late."""

    name = "watchdog"
    machines = (Jobs(),)
    cluster_alarms = ("watchdog-overdue",)  # All members find it alike, so it is announced once.

    def open(self, context: NodeContext) -> None:
        self.node = context.node
        self.jobs = Jobs(context.node, consistency="local")  # The hooks must answer without a quorum, too.

    def status(self) -> dict[str, list[str]]:
        return {"watchdog_overdue": list(self.overdue())}

    def alarms(self) -> dict[str, str]:
        late = ", ".join(f"{job} (last done on {host})" for job, host in self.overdue().items())
        return {"watchdog-overdue": f"overdue: {late}; run each job, or call watchdog.forget"} if late else {}

    def overdue(self) -> dict[str, str]:
        """Return the late jobs. There are none while a `Migration` has yet to add the object to the cluster."""
        return self.jobs.overdue() if "watchdog" in self.node.schemas() else {}

    def done(self, job: str, within: float) -> None:
        """Record that `job` was done on this host, and is due again after `within` seconds."""
        self.jobs.record(job, self.node.name, within)

    def forget(self, job: str) -> bool:
        """Stop watching `job`. Return False if it was not watched."""
        return self.jobs.forget(job)

    calls = (
        Call("watchdog.done", run=done),
        Call("watchdog.forget", run=forget, workers=False, right="change"),
    )
