"""The greylist's lists on one node. Begin with `api`.

`file_syntax` reads a file of entries, and `file_import` sends it. Each node matches mail against its own `index` of all entries.
"""
