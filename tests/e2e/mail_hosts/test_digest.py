"""The digest on three hosts with real Postfix and rspamd. It runs as an unprivileged user in the workers' group."""

import email.policy
import grp
import pwd
import tempfile
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from examples.digest import digest
from tests.e2e.daemons.postfix import DOMAIN
from tests.e2e.daemons.rspamd import MILTER_PORT, start_rspamd
from tests.e2e.mail_hosts.quarantine_hosts import RECEIVER, quarantine_hosts
from tests.e2e.quarantine_lines import MAIN_LINES
from tests.support.digest_site import boxes, command, link_in, write_settings
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

MAILBOXES = [f"user{number:03}@{DOMAIN}" for number in range(150)]
SPAM = "your lottery prize"
PAGE_PORT = 9785
USER = pwd.getpwnam("nobody")
GROUP = grp.getgrgid(USER.pw_gid).gr_name
# Changing the user clears the signal that ends a child with its parent, so it is set again.
AS_USER = ["setpriv", f"--reuid={USER.pw_uid}", f"--regid={USER.pw_gid}", "--clear-groups", "--pdeathsig=KILL"]


def digests_at(postfix):
    """Return the digests in a host's mailboxes."""
    texts = postfix.found("1 new message is held")
    return [email.message_from_string(text.partition("\n")[2], policy=email.policy.default) for text in texts]


def test_each_mailbox_gets_its_digest_although_the_sending_host_dies(hosts, system_log, tmp_path):
    with ExitStack() as stack:
        # Only root may enter tmp_path.
        public = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-digest-")))
        public.chmod(0o755)
        for number in hosts.numbers:
            stack.callback(start_rspamd(hosts, number, tmp_path / f"rspamd{number}").stop)
        marking = f"smtpd_milters = inet:127.0.0.1:{MILTER_PORT}\n{MAIN_LINES}"
        site = stack.enter_context(quarantine_hosts(hosts, system_log, tmp_path, marking))
        commands = {}
        for number, node in site.nodes.items():
            folder = public / node.name
            folder.mkdir()
            workers = str(folder / "workers.sock")
            node.stop()
            node.launch("--quarantine", RECEIVER, "--workers", workers, "--workers-group", GROUP)
            site.wait(number)
            settings = write_settings(folder, url=f"http://127.0.0.1:{PAGE_PORT}", domains=[DOMAIN], socket=workers)
            commands[number] = {verb: [*AS_USER, *command(settings, verb)] for verb in ("send", "serve")}
        site.settle()
        eventually(lambda: all(hosts.listens(n, MILTER_PORT, at="127.0.0.1") for n in hosts.numbers))
        site.send(1, SPAM, *MAILBOXES, header="")
        eventually(lambda: site.files(2) and site.files(3) and not site.queued(), what="all hosts have a copy")

        def served(number):
            return len(site.client(number).config.keys(digest.SENT_PREFIX))

        def run_timers(*numbers):
            runs = [hosts.start(n, "a sender", commands[n]["send"], tmp_path / "senders.log") for n in numbers]
            for each in runs:
                stack.callback(each.kill)
            return {each.process.wait(120) for each in runs} == {0}

        # The first host dies in the middle of the round.
        sender = hosts.start(1, "the sender", commands[1]["send"], tmp_path / "sender.log")
        stack.callback(sender.kill)
        eventually(lambda: sender.alive() and served(1) > 10, what="it sends")
        sender.kill()
        site.nodes[1].kill()
        eventually(lambda: not site.queued(), what="Postfix has delivered what it took")
        assert len(digests_at(site.postfix[1])) < len(MAILBOXES)

        # The timers of the other hosts fire until the lease has expired and the round is finished.
        eventually(lambda: run_timers(2, 3) and served(2) == len(MAILBOXES), 180, "another host has finished the round")
        eventually(lambda: not site.queued(), what="the digests are delivered")
        digests = [mail for postfix in site.postfix.values() for mail in digests_at(postfix)]
        assert sorted({mail["Delivered-To"] for mail in digests}) == MAILBOXES
        assert len({mail["Message-ID"] for mail in digests}) == len(MAILBOXES)
        assert len(digests) <= len(MAILBOXES) + 1
        assert all(SPAM in mail.get_content() for mail in digests)
        assert len(site.held(2)) == 1, "no digest is held"
        # This rspamd has no rule for a body, so the point is that it never saw a digest.
        scans = [(tmp_path / f"rspamd{n}" / "log").read_text().count("rspamd_task_write_log") for n in hosts.numbers]
        assert scans == [1, 0, 0]

        # A link that the dead host has sent works at another one.
        first = digests_at(site.postfix[1])[0]
        server = hosts.start(3, "the page", commands[3]["serve"], tmp_path / "page.log")
        stack.callback(server.stop)
        eventually(lambda: server.alive() and hosts.listens(3, PAGE_PORT, at="127.0.0.1"), what="the page is served")
        assert server.counters.uids().effective == USER.pw_uid
        with hosts.inside(3), httpx.Client(trust_env=False, timeout=60, follow_redirects=True) as client:
            (message,) = boxes(client.get(link_in(first)).text)
            assert digest.OUTCOMES["released"] in client.post(link_in(first), data={"message": message}).text
        site.postfix[3].delivered(SPAM)
        eventually(lambda: not site.queued(), what="the queues are empty")
        assert [to for subject, to in site.deliveries() if subject == SPAM] == [first["Delivered-To"]]
