"""The benchmarks, grouped by what they measure. README.md in this folder lists them.

Their mail is made up, so their nodes ask only a name server on loopback: see support/name_server.py.
"""

import os

os.environ["RAFTCLUSTER_NAMESERVERS"] = "none"
