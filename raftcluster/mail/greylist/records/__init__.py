"""All that reads or changes the stored triplets outside a check.

* `api` and `remote` are `node.greylist.records`. They use `record_file` for exports, and `sweep_rounds` to forget.
* `correspondents` stores the addresses that local users write to, which `postfix_log` also finds in a log.
* `wait_states` tells the help desk whether a mail still waits, and `wait_endings` keeps that up to date.
* `idle_expiry` keeps expiry going, and `rewind` adapts the records to a restored cluster.
"""
