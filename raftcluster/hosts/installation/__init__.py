"""The steps that install and upgrade raftcluster on other hosts."""
