"""The command `raftcluster` for the fork server. It runs on the host whose first process has the id in `STORY_HOST`."""

import os

import raftcluster
from raftcluster.node.alarms import sampler
from tests.chaos.stories.hosts import INTERPRETER, enter
from tests.e2e.preloaded import run_command

sampler.JOINING_SECONDS = 90.0  # No story waits ten minutes for the alarm about a joiner that has never started.
raftcluster.set_interpreter(os.environ[INTERPRETER])


def main() -> None:
    enter(os.environ["STORY_HOST"], "net", "uts", "mnt")
    run_command()
