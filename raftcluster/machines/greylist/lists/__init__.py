"""The greylist's lists: entries that exempt mail from greylisting, or enforce it. Begin with `rules`.

Entries are added one by one (`machine`), or as a file (`file_tables`). No pattern is ever evaluated in `apply`.
"""
