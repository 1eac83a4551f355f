"""Shared files with real Postfix instances and their postmap."""

import pytest

from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.mail_hosts.files_hosts import USER, sharing, table
from tests.support.helpers import eventually


def test_postfix_picks_up_table_updates_made_on_another_host(system_log: SystemLog) -> None:
    with sharing(2, system_log, table("ann")) as (first, second):
        assert (second.answer("ann"), second.answer("ben")) == (250, 550)
        assert first.put("recipients.table", "\ufeff" + table("ben", "ann").replace("\n", "\r\n")[:-2]).returncode == 0
        assert (second.answer("ann"), second.answer("ben")) == (250, 250)
        assert {each.owner() for each in second.shared.iterdir()} == {USER}

        before = str(first.json_of("status")["config_revision"])
        assert first.put("clients.cidr", "10.77.0.0/24 REJECT\n").returncode == 0
        assert second.answer("ann") == 554
        first.output_of("files", "rollback", before)
        assert second.answer("ben") == 250

        assert "clients.cidr, line 1: non-null host address bits" in first.put("clients.cidr", "10.0.0.1/8 OK").stderr
        first.output_of("config", "set", "files/recipients.table", table("eve") + "no-value\n")
        eventually(lambda: "recipients.table, line 2" in second.status()["alarms"].get("config", ""))

        with (second.postfix.configuration / "master.cf").open("a") as master:
            master.write("local unix - n n - - local -o alias_maps=hash:$shared/aliases.table\n")
        refused = first.put("aliases.table", "ann ben\n")
        assert (refused.returncode, "alias_maps names" in refused.stdout) == (1, True)
        assert not list(second.shared.glob("aliases*"))

        first.kill()
        second.kill()
        assert (second.answer("ben"), second.answer("eve")) == (250, 550)
        second.postfix.send("198.51.100.7", "sender@shop.test", f"ben@{DOMAIN}", subject="no node")
        second.postfix.delivered("no node")
        assert ": reload" not in second.postfix.log()


@pytest.mark.nightly
def test_update_of_a_texthash_table_takes_effect_immediately(system_log: SystemLog) -> None:
    with sharing(1, system_log, table("ann")) as (host,):
        main_cf = host.postfix.configuration / "main.cf"
        main_cf.write_text(main_cf.read_text().replace("${default_database_type}:$shared/rec", "texthash:$shared/rec"))
        host.postfix.reload()
        assert host.answer("ben") == 550
        assert host.put("recipients.table", table("ann", "ben")).returncode == 0
        assert host.answer("ben") == 250
