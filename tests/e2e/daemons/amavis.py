"""A real amavis as a content filter. Its scanner finds nothing, but the envelope sender `bulk` scores as spam."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from tests.e2e.hosts import Hosts
from tests.support.helpers import eventually

PORT: Final = 10024
RETURN_PORT: Final = 10025
START_SECONDS: Final = 60.0
CONFIGURATION: Final = """\
$daemon_user = 'amavis';
$daemon_group = 'amavis';
$MYHOME = '{home}';
$TEMPBASE = '{home}';
$pid_file = '{home}/pid';
$lock_file = '{home}/lock';
$unix_socketname = undef;
$inet_socket_bind = '127.0.0.1';
$inet_socket_port = {port};
$forward_method = 'smtp:[127.0.0.1]:{return_port}';
$notify_method = $forward_method;
$myhostname = 'amavis.test';
$max_servers = 1;
$do_syslog = 0;
$logfile = '{home}/log';
$enable_db = 0;
$enable_dkim_verification = 0;
$path = '/usr/bin:/bin';
@local_domains_maps = (1);
@bypass_virus_checks_maps = (1);
@spam_scanners = (['none', 'Amavis::SpamControl::ExtProg', 'sed', ['-n', '']]);
@score_sender_maps = ({{'.' => [new_RE([qr'^bulk@' => 20])]}});
$sa_tag_level_deflt = 2;
$sa_tag2_level_deflt = 6.31;
$sa_kill_level_deflt = 6.31;
$sa_spam_subject_tag = '***SPAM*** ';
{settings}
1;
"""


@contextmanager
def amavis(hosts: Hosts, number: int, settings: str) -> Iterator[None]:
    """Run amavis on a host, with these further lines in its configuration."""
    with ExitStack() as stack:
        top = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-amavis-")))
        top.chmod(0o755)
        home = top / "home"  # amavis refuses a configuration in a folder to which it can write.
        home.mkdir()
        shutil.chown(home, "amavis")
        text = CONFIGURATION.format(home=home, port=PORT, return_port=RETURN_PORT, settings=settings)
        (top / "amavisd.conf").write_text(text)
        command = ["amavisd", "-c", f"{top}/amavisd.conf", "foreground"]
        child = hosts.start(number, "amavis", command, top / "output")
        stack.callback(child.stop)
        stack.callback(lambda: print(*(each.read_text() for each in home.glob("log"))))
        eventually(lambda: child.alive() and hosts.listens(number, PORT, at="127.0.0.1"), START_SECONDS, "amavis")
        yield
