"""Pre-forked gateways greylist through workers, while the leader is killed."""

from pathlib import Path

from tests.e2e.gateways import greylist_across_killed_leaders


def test_greylisting_continues_when_the_leader_is_killed(tmp_path: Path) -> None:
    """The deadline outlasts an election on a busy machine. `mail_hosts/test_gateway.py` has the default one."""
    greylist_across_killed_leaders(tmp_path, kills=1, deadline=30, processes=[150, 20, 20])
