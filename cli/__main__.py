"""Entry point for `python -m raftcluster.cli`, for use where the `raftcluster` script is not installed."""

from raftcluster.cli.entry import run

run(prog_name="raftcluster")
