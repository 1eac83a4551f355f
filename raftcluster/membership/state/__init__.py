"""The replicated `cluster` state machine: its rows, its table of commands, and the commands that need only one step.

Start with `machine`. Commands that belong to a change with several steps are in `changes`, `trust` and `teardown`.
"""
