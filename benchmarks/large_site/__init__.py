"""The large site of docs/cluster/install.md, while its hosts join, stay away and restart. Begin in `__main__`."""
