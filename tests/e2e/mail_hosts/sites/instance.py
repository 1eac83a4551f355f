"""A real Postfix that takes on one site's configuration after another, and starts within milliseconds."""

import os
import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import psutil

from tests.e2e.hosts import Hosts
from tests.e2e.mail_hosts.sites.site import DOMAIN, MAILBOXES, SINK, SiteSettings
from tests.support.helpers import eventually

BASE = {
    "compatibility_level": "3.6",
    "mydomain": DOMAIN,
    "mydestination": "",
    "mynetworks": "127.0.0.0/8 192.0.2.0/24",
    "inet_protocols": "ipv4",
    "alias_maps": "",
    "alias_database": "",
    "virtual_mailbox_domains": DOMAIN,
    "virtual_mailbox_maps": f"inline:{{ {', '.join(f'{each}=box' for each in MAILBOXES)} }}",
    "virtual_transport": f"smtp:[127.0.0.1]:{SINK}",
    "relayhost": f"[127.0.0.1]:{SINK}",
    "smtpd_authorized_xclient_hosts": "static:all",
    "smtpd_error_sleep_time": "0",
    "smtpd_soft_error_limit": "1000",
    "smtpd_hard_error_limit": "1000",
    "smtpd_client_connection_count_limit": "0",
    "smtp_connection_cache_on_demand": "no",
    "lmtp_connection_cache_on_demand": "no",
    "postscreen_access_list": "permit",
    "postscreen_cache_map": "",
    "notify_classes": "",
    "in_flow_delay": "0",
}
DAEMONS = """\
pickup unix n - n 60 1 pickup
cleanup unix n - n - 0 cleanup
qmgr unix n - n 300 1 qmgr
rewrite unix - - n - - trivial-rewrite
bounce unix - - n - 0 bounce
defer unix - - n - 0 bounce
trace unix - - n - 0 bounce
verify unix - - n - 1 verify
flush unix n - n - 0 flush
proxymap unix - - n - - proxymap
smtp unix - - n - - smtp
relay unix - - n - - smtp
lmtp unix - - n - - lmtp
error unix - - n - - error
retry unix - - n - - error
tlsmgr unix - - n - 1 tlsmgr
postlog unix-dgram n - n - 1 postlogd
"""
SCAN = """\
#!/bin/sh
mail=$(cat)
case $mail in *PRETEND-VIRUS*) exit 0 ;; esac
{
    echo 'X-Passed: scanner'
    case $mail in *'for the content-filter'*) echo 'X-Spam-Flag: YES' ;; esac
    printf '%s\\n' "$mail"
} | "$@"
"""
CHROOTED = ("smtpd", "postscreen", "pickup", "cleanup", "trivial-rewrite", "bounce", "smtp", "lmtp", "tlsmgr")
BUSY_QUEUES = ("maildrop", "incoming", "active")
QUEUES = (*BUSY_QUEUES, "deferred", "defer", "bounce", "trace", "flush", "hold", "corrupt", "private", "public", "pid")


class Instance:
    """One instance on a host. Its `directory` is that host's /etc/postfix, unless it is a second instance."""

    def __init__(self, hosts: Hosts, number: int, home: Path, *, is_default: bool = True) -> None:
        self._hosts = hosts
        self._number = number
        self._home = home
        self._is_default = is_default
        self._process: subprocess.Popen[bytes] | None = None
        self.directory = home / "etc"
        (self.directory / "sasl").mkdir(parents=True)
        (self.directory / "dynamicmaps.cf").touch()
        (self.directory / "scan").write_text(SCAN)
        (self.directory / "scan").chmod(0o755)
        for folder in (home / "data", *(home / "queue" / name for name in QUEUES)):
            folder.mkdir(parents=True)
            shutil.chown(folder, "postfix", "postdrop")
            folder.chmod(0o770)
        (home / "queue" / "etc").mkdir()
        request = f"openssl req -x509 -newkey ed25519 -nodes -subj /CN={DOMAIN} -keyout key.pem -out certificate.pem"
        subprocess.run(request.split(), cwd=self.directory, check=True, capture_output=True)
        self.configure(SiteSettings())

    def configure(self, site: SiteSettings) -> None:
        self.stop()
        places = {
            "myhostname": f"{self._home.name}.{DOMAIN}",
            "queue_directory": self._home / "queue",
            "data_directory": self._home / "data",
            "maillog_file": self._home / "log",
            "maillog_file_prefixes": self._home,
            "tables": self.directory,
        }
        main = "".join(f"{name} = {value}\n" for name, value in (BASE | places | site.main).items())
        master = DAEMONS
        for line, overrides in site.services.items():
            master += f"{line}\n"
            for name, value in overrides.items():
                master += f"  -o {{ {name} = {value} }}\n" if re.search(r"\s", value) else f"  -o {name}={value}\n"
        if site.is_chrooted:
            master = re.sub(rf"(?m) n( \S+ \S+ (?:{'|'.join(CHROOTED)}))$", r" y\1", master)
        self.write({"main.cf": main, "master.cf": master, **site.files})
        if indexed := [str(self.directory / name) for name in site.files if name.endswith(".hash")]:
            subprocess.run(["postmap", "-c", self.directory, *indexed], check=True)

    def texts(self) -> dict[str, str]:
        return {name: (self.directory / name).read_text() for name in ("main.cf", "master.cf")}

    def write(self, texts: dict[str, str]) -> None:
        """Postfix's programs pause while a file has only just been changed, so the files get an old date."""
        for name, text in texts.items():
            draft = self.directory / "draft"
            draft.write_text(text)
            os.utime(draft, (1e9, 1e9))
            draft.replace(self.directory / name)

    def run(self, script: str) -> None:
        ageing = 'postconf() { command postconf "$@" && touch -d 2001-01-01 main.cf master.cf; }\n'
        done = subprocess.run(["sh", "-e"], input=ageing + script, cwd=self.directory, text=True, capture_output=True)
        assert done.returncode == 0, f"{script}\n{done.stderr}"

    def start(self) -> bool:
        """Start it with an empty queue and log. Return False if its master process ends instead."""
        self.stop()
        for path in (self._home / "queue").rglob("*"):
            if path.is_file():
                path.unlink()
        (self._home / "queue" / "etc" / "resolv.conf").write_text(f"nameserver {self._hosts.address(1)}\n")
        (self._home / "log").write_text("")
        directory = "/etc/postfix" if self._is_default else str(self.directory)
        command = ["unshare", "--pid", "--fork", "--kill-child", "/usr/lib/postfix/sbin/master", "-c", directory]
        process = self._process = subprocess.Popen(self._hosts.command(self._number, command), stdin=subprocess.DEVNULL)
        eventually(lambda: "daemon started" in self.log() or process.poll() is not None, what="Postfix has started")
        return process.poll() is None

    def stop(self) -> None:
        if self._process is not None:
            with suppress(psutil.NoSuchProcess):
                if self._process.poll() is None:
                    for master in psutil.Process(self._process.pid).children():
                        master.kill()
            self._process.wait(60)
            self._process = None

    def has_work(self) -> bool:
        return self._process is not None and any(any((self._home / "queue" / name).iterdir()) for name in BUSY_QUEUES)

    def log(self) -> str:
        return (self._home / "log").read_text(errors="replace")
