"""`./run bench --policy`: load on policy servers that are already running, and may be in production.

It runs without a virtual environment, so it imports neither raftcluster nor any third-party package.
"""
