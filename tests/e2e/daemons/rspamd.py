"""A real rspamd as a milter, with rspamd's own rules but no module that looks up or downloads anything."""

from pathlib import Path
from typing import Final

from tests.e2e.hosts import Hosts
from tests.support.children import Child

MILTER_PORT: Final = 11332
CONFIGURATION: Final = """\
options {
    filters = "regexp";
    url_tld = "${DBDIR}/suffixes";
    disable_hyperscan = true;
    disable_monitoring = true;
    dns { nameserver = ["127.0.0.1"]; }
}
lang_detection { languages_enable = ["en"]; }
logging { type = "console"; level = "info"; }
lua = "$RULESDIR/rspamd.lua";
lua = "${DBDIR}/bulk.lua";
actions { add_header = 100; reject = 1000; }
regexp { LOTTERY { re = "Subject=/lottery/iH"; score = 200; } }
worker "rspamd_proxy" {
    bind_socket = "127.0.0.1:PORT";
    milter = yes;
    count = 1;
    upstream "local" { default = yes; self_scan = yes; }
}
"""
BULK_RULE: Final = """\
rspamd_config.BULK = {
    callback = function(task) return task:get_helo() == "bulk.far.example" end,
    score = 200,
}
"""


def start_rspamd(hosts: Hosts, number: int, home: Path) -> Child:
    """Start rspamd on a host, with its files and its `log` in the new folder `home`. It listens some time later.

    It marks mail with "lottery" in the subject, and mail of a client that greets as `bulk.far.example`.
    """
    home.mkdir()
    (home / "rspamd.conf").write_text(CONFIGURATION.replace("PORT", str(MILTER_PORT)))
    (home / "bulk.lua").write_text(BULK_RULE)
    (home / "suffixes").write_text("org\ntest\n")  # The whole list takes long to compile.
    folders = [f"--var={name}={home}" for name in ("DBDIR", "RUNDIR", "LOGDIR")]
    command = ["rspamd", "--no-fork", "--insecure", "--config", str(home / "rspamd.conf"), *folders]
    return hosts.start(number, f"rspamd mx{number}", command, home / "log")
