"""Helpers shared by the library's packages. Applications must not import them: their names may change in any release.

`limits` contains the core's limits, `host` the part of a node that the APIs use, `waiting/` the waiting primitives for
threads and tasks, and `former_names` the import paths of earlier releases. `threads` runs a call on another thread,
`fan_out` queries all members with a deadline, and `duty_cycle` throttles background work.

From the rest of the library, these helpers depend only on `codec`, `errors`, `machine` and `status`. Anything that only
one feature needs, such as its messages, belongs in that feature's package.
"""
