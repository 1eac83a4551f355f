"""A seeded day of mail, replayed to raftcluster and to postgrey.

Begin reading with `traffic.py`. The results are in README.md in this folder.
"""
