"""Helpers that the library's packages share. Programs do not import them: their names may change in any release.

`limits` has the limits of the core, `host` the part of a node that the APIs use, `waiting/` the ways in which threads
and tasks wait, and `former_names` the import paths of earlier releases. `threads` runs a call on another thread,
`fan_out` asks all members until a deadline, and `duty_cycle` keeps long work to a share of the time.

Nothing here imports another package of the library. What only one feature needs, such as its texts, belongs in the
package of that feature.
"""
