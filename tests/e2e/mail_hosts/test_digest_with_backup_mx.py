"""The digest at a primary and a backup MX with real Postfix, set up by `postfix lines`."""

import pytest

from tests.e2e.mail_hosts.sites.mx_pair import SERVE, running_mx_pair
from tests.e2e.mail_hosts.sites.site import ABROAD, ANN, ARCHIVE, BOB, DOMAIN, INFO, SINK, SiteSettings, smtpd
from tests.e2e.mail_hosts.sites.trial import backup_mx
from tests.e2e.node import READY_SECONDS, settle
from tests.support.digest_site import command, write_settings
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

CARL, DORA, EVA = f"carl@mx1.{DOMAIN}", "dora@localhost", "eva@xn--bcher-kva.example"
ALIASES = {INFO: BOB, "carl@shop.example": "carl", "dora@shop.example": DORA, "pal@shop.example": ABROAD}
DOMAINS = [address.partition("@")[2] for address in (ANN, CARL, DORA, EVA)]
"""Postfix hands the mail of all these domains to another server."""
PRIMARY = {
    "mydestination": "$myhostname, localhost",
    "local_transport": f"smtp:[127.0.0.1]:{SINK}",
    "local_recipient_maps": "",
    "virtual_alias_domains": "shop.example",
    "virtual_alias_maps": f"inline:{{ {', '.join(f'{alias}={target}' for alias, target in ALIASES.items())} }}",
    "relay_domains": EVA.partition("@")[2],
}


def test_every_recipient_gets_one_digest_or_is_named(tmp_path):
    with running_mx_pair() as pair:
        for instance, site in (
            (pair.primary, SiteSettings(PRIMARY, {smtpd("smtp"): {}})),
            (pair.backup, backup_mx(pair)),
        ):
            instance.configure(site)
            instance.run(pair.command(instance, "lines").stdout)
            assert instance.start()
        commands = {}
        for number, node in pair.nodes.items():
            folder = tmp_path / node.name
            folder.mkdir()
            workers = node.directory / "workers.sock"
            node.stop()
            node.launch(*SERVE, "--workers", str(workers))
            eventually(workers.exists, READY_SECONDS, "the node serves workers")
            settings = write_settings(folder, sender=ARCHIVE, domains=DOMAINS, socket=str(workers))
            commands[number] = command(settings, "send")
        settle(node.directory for node in pair.nodes.values())

        at_primary = [ANN, EVA, "carl@shop.example", "dora@shop.example", "pal@shop.example"]
        for host, recipients in ((1, at_primary), (2, [INFO])):
            text = f"X-Spam: Yes\r\nSubject: held{host}\r\n\r\ntext\r\n"
            assert set(pair.talk(25, "own", "shop", recipients, text, host)) == {250}
        eventually(lambda: len(pair.held()) == 2, READY_SECONDS, "both hosts have held a mail")

        runs = [pair.hosts.run(number, *commands[number]) for number in (1, 2, 1, 2)]
        assert [each.returncode for each in runs] == [0] * 4, [each.stderr for each in runs]
        pair.wait_for_queues()
        # Arrivals are filed under the first word of their subject, which is the number of held messages.
        assert [each.recipient for each in pair.take_arrivals("1")] == [ANN, BOB, CARL, DORA, EVA]
        assert all(each in runs[0].stderr for each in ("sent 3 of 6", ABROAD, f"left to mx2: {INFO}", f"at mx2: {EVA}"))
        assert "bounced" not in pair.primary.log() + pair.backup.log()
        assert len(pair.held()) == 2, "no digest is held"
