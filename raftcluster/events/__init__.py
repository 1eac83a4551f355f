"""Events: documented records of what happened, for operators and their log collectors.

Start with `catalogue`, which lists the kinds of events. `recorder` writes each event to the node's own `log` and to the
`system_log`. Two rules apply:

1. An event's id, name and fields never change, and neither does the file format, because filters depend on them.
2. No event contains a key, a token's secret or a configuration value.
"""
