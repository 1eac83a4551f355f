"""The benchmarks. Their mail is made up, so their nodes ask no name server but one on loopback: see tests/support/name_server.py."""

import os

os.environ["RAFTCLUSTER_NAMESERVERS"] = "none"
