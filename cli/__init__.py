"""The `raftcluster` command-line interface.

The entry point is `main`, and `command_table` lists the commands. `common` defines their shared options and clients,
and `output` prints results.
"""
