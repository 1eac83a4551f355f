"""Other hosts: discovery, SSH, pre-installation checks, installation and firewall rules.

Begin with `search`, which finds and checks hosts, and with `deployment`, which installs and upgrades the program on
them. `discovery` asks cluster software and DNS for hosts, `remote` runs commands through ssh, and `preflight` checks
hosts before an installation. `installation` has the steps of an installation, and `firewall` admits only members to a
node's port. The shell scripts are files in `scripts/`, which `script_files` reads.

- Discovery proposes hosts. A host joins with a token of the cluster, and in no other way.
- Only `installation` changes other hosts. Each of its steps can be interrupted and repeated.
- No secret is an argument of a command, here or on another host: it passes through standard input.
- Scripts for other hosts need a POSIX shell, or the standard library of Python 3.8.
- Of the firewall's rules only the node's own table is written. Without a firewall the node works on, with an alarm.
"""
