"""The cluster wizard of `gateway.py`. Run it as root on one host, and it installs and joins the others over SSH.

After an error or a crash, take the same step again.
"""

import argparse
import getpass
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from gateway import CLUSTER, DIRECTORY, PRODUCT

import raftcluster
from raftcluster import Client, HostKey, Login
from raftcluster.types import SshConnection

RELEASE: Final = Path(__file__).resolve().parent
"""The folder with the product's files, and with its libraries in `wheels`."""


def add(here: Client, login: Login, hosts: list[str]) -> None:
    """Check the hosts, install the product there, and join them. Without `hosts`, detect them."""
    members = {each.name for each in here.members.list()}
    hosts = [each for each in hosts or [found.name for found in raftcluster.discover().wanted] if each not in members]
    if not hosts or not ask(f"Add {', '.join(hosts)}?"):
        return
    report = raftcluster.examine(hosts, login=login, directory=DIRECTORY, product=PRODUCT)
    if report.failed:
        sys.exit("\n".join(f"{row.host}: {row.said} ({row.remedy})" for row in report.failed))
    for host in hosts:
        with raftcluster.ssh(host, login) as shell:
            install(shell, host)
            there = shell.client(DIRECTORY, root=True)
            invitation = here.cluster.invite(there.name)
            replaced = there.cluster.join(invitation, dry_run=True).replaced
            if not replaced or ask(f"The cluster replaces {replaced} on {host}. Join?"):
                there.cluster.join(invitation)


def upgrade(here: Client, login: Login) -> None:
    """Install this release on one member after another, and last on this host."""
    for host in [each.name for each in here.members.list() if each.name != here.name]:
        with raftcluster.ssh(host, login) as shell:
            there = shell.client(DIRECTORY, root=True)
            wait_until(there, may_stop)
            install(shell, host)
            wait_until(there, lambda client: client.cluster.state() == "member")
    wait_until(here, may_stop)
    subprocess.run(["sh", RELEASE / "install.sh", here.name], check=True)


def install(shell: SshConnection, host: str) -> None:
    folder = shell.run(["mktemp", "-d"]).stdout.strip()
    shell.run(["sh", f"{shell.put(RELEASE, folder)}/install.sh", host], root=True)
    shell.run(["rm", "-r", folder])


def may_stop(client: Client) -> bool:
    status = client.status()
    return status.get("may_stop", False) or len(status["members"]) == 1  # With raftcluster 3.0, a lone host says no.


def wait_until(client: Client, condition: Callable[[Client], bool]) -> None:
    while not condition(client):
        print(f"waiting for the cluster, as {client.name} sees it")
        time.sleep(2)


def ask(question: str) -> bool:
    return input(f"{question} [y/N] ") == "y"


def accept(host: str, keys: Sequence[HostKey]) -> Sequence[HostKey]:
    return [key for key in keys[:1] if ask(f"Is {key.fingerprint} the key of {host}?")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("step", choices=["add", "remove", "upgrade", "dismantle", "show"])
    parser.add_argument("hosts", nargs="*")
    parser.add_argument("--user", default="", help="the account on the other hosts, which is root or has sudo")
    parser.add_argument("--ask-pass", action="store_true", help="ask for its password")
    options = parser.parse_args()
    login = Login(options.user, password=getpass.getpass() if options.ask_pass else "", accept=accept)
    with Client(DIRECTORY) as here:
        match options.step:
            case "add":
                add(here, login, options.hosts)
            case "remove":
                for host in options.hosts:
                    here.members.remove(host)
            case "upgrade":
                upgrade(here, login)
            case "dismantle" if ask("End the cluster, so that each host goes on alone?"):
                here.cluster.dismantle(CLUSTER)
            case "show":
                for member in here.status()["members"]:
                    print(member["name"], member["role"], "up" if member["linked"] else "down", member["product"])


if __name__ == "__main__":
    try:
        main()
    except raftcluster.RaftclusterError as error:
        sys.exit(str(error))
