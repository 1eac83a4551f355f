"""The greylist's lists: entries that exempt mail from greylisting or enforce a wait. Start with `rules`.

Entries are replicated individually (`machine`) or as a file (`file_tables`). No pattern is ever evaluated in `apply`:
each node matches mail against its own `index` of all entries, which the `indexer` keeps up to date. `api` is the
application's interface. `file_syntax` parses a file of entries, and `file_import` uploads it.
"""
