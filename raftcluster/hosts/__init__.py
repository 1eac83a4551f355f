"""Management of other hosts: discovery, SSH, preflight checks, installation and firewall rules.

The entry points are `search`, which finds and checks hosts, and `deployment`, which installs and upgrades raftcluster
on them. They share `logging_in` with `raftcluster.ssh`. `discovery` queries cluster software and DNS for hosts,
`remote` runs commands over ssh, and `preflight` checks hosts before an installation. `installation` implements the
installation steps, and `firewall` restricts a node's port to members. The shell scripts live in `scripts/` and are
loaded by `script_files`.

- Discovery only proposes hosts. A host can join only with a token from the cluster.
- Only `installation` modifies other hosts by itself. Each of its steps can be interrupted and re-run.
- Secrets are passed on standard input, never as command arguments, both locally and on other hosts.
- Remote scripts need only a POSIX shell, and Perl or the Python 3.8 standard library.
- The only firewall table we write is the node's own. Without a firewall, the node raises an alarm and keeps running.
"""
