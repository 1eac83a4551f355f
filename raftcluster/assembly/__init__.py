"""The classes and functions that applications import: the core library combined with the mail extensions.

`node`, `service`, `worker` and `client` each add mail to the corresponding class of the core. `operations` does the
same for the functions that work on a data directory. A node imports `raftcluster.mail` only when it finds that its
cluster has mail. `supervisor` runs a service in a child process, for `service_process` and for `serve --app`.
"""
