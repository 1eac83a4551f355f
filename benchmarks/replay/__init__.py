"""A seeded day of mail, replayed to raftcluster and to postgrey. Begin with `traffic.py`; docs/replay.md has the results."""
