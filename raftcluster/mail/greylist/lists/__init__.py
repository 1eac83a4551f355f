"""The greylist's lists: entries that exempt mail from greylisting, or enforce a wait. Begin with `rules`.

Entries are replicated one by one (`machine`) or as a file (`file_tables`). No pattern is ever evaluated in `apply`:
each node matches mail against its own `index` of all entries. The `indexer` keeps that up to date. `api` is what a
program calls; `file_syntax` reads a file of entries, and `file_import` sends it.
"""
