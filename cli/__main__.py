"""Entry point for `python -m raftcluster.cli`, for use where the `raftcluster` script is not installed."""

from raftcluster.cli.main import main

main(prog_name="raftcluster")
