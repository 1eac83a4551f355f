"""Mail is checked on long, lossy and thin lines: `./run test tests/e2e/test_distance.py -rP`.

Each new sender must be deferred at the policy port, so one that passes was not checked. The results depend on time and
on random loss. Run these tests on an idle machine. They print their figures, which `-rP` shows.
"""

import statistics
from collections.abc import Callable
from pathlib import Path

import pytest

from raftcluster.internal import limits
from tests.chaos.failover import TARGET_SECONDS
from tests.chaos.network import Line
from tests.e2e.providers import Providers, all_apart, median_seconds, one_far, unchecked
from tests.released.releases import PREDECESSOR

pytestmark = pytest.mark.nightly(part="links")

ALL = (1, 2, 3)
FAR_SECONDS = 0.280


@pytest.mark.parametrize("lines", [one_far(0.030, mbit=1.5), one_far(0.030, loss=0.01)], ids=["thin", "lossy"])
def test_mail_checks_continue_while_a_follower_uploads_a_large_table(
    providers: Providers, lines: dict[int, Line]
) -> None:
    providers.form()
    providers.move(lines)
    with providers.new_senders([3], per_second=5) as checks:
        providers.put_table(3, lines=100_000)
    print(f"{unchecked(checks)} of {len(checks)} unchecked")
    assert checks
    assert unchecked(checks) <= 3


def test_two_distant_voters_keep_their_leader_despite_packet_loss(providers: Providers) -> None:
    providers.form()
    providers.move(one_far(FAR_SECONDS))
    providers.nodes[2].stop()
    term = providers.term(1)
    providers.network.set_lines(one_far(FAR_SECONDS, loss=0.01))
    checks = providers.check([1, 3], per_second=10, count=1200)
    elections = providers.term(1) - term
    print(f"{elections} elections, {unchecked(checks)} of {len(checks)} unchecked")
    assert elections == 0
    assert unchecked(checks) <= 0.01 * len(checks)


def test_greylisting_tolerates_high_latency_and_packet_loss(providers: Providers) -> None:
    providers.form()
    providers.move(one_far(FAR_SECONDS))
    providers.network.set_lines(one_far(FAR_SECONDS, loss=0.02))
    checks = providers.check(ALL, per_second=10, count=1800)
    far = [check for check in checks if check.host == 3]
    print(f"{unchecked(far)} of {len(far)} unchecked at the far host")
    assert unchecked(check for check in checks if check.host != 3) == 0
    assert unchecked(far) <= 0.01 * len(far)


def test_mail_check_takes_one_round_trip_on_the_leader_and_two_on_a_follower(providers: Providers) -> None:
    round_trip = 0.100
    providers.form()
    providers.move(dict.fromkeys(ALL, Line(round_trip / 2)))
    checks = providers.check(ALL, per_second=20, count=1200)
    at_leader, *at_followers = (median_seconds(checks, host) / round_trip for host in ALL)
    print(f"{at_leader:.2f} round trips at the leader, {max(at_followers):.2f} at a follower")
    assert unchecked(checks) == 0
    assert at_leader <= 1.2
    assert max(at_followers) <= 2.2


def test_failover_is_fast_with_one_distant_voter(providers: Providers) -> None:
    providers.form()
    providers.move(one_far(FAR_SECONDS))
    pauses = [providers.fail_over().pauses[2] for _ in range(7)]
    print("pauses at the near host:", *(f"{pause:.2f}" for pause in pauses))
    # The far host is now part of each majority: for the pre-vote, the vote, the term's first entry and the check.
    assert statistics.median(pauses) <= TARGET_SECONDS + 4 * FAR_SECONDS


def test_distant_hosts_fail_over_promptly_when_the_leader_process_is_killed(providers: Providers) -> None:
    providers.form()
    providers.move(all_apart(FAR_SECONDS))
    failovers = [providers.fail_over(is_host_lost=False) for _ in range(3)]
    pauses = [max(each.pauses.values()) for each in failovers]
    print("pauses:", *(f"{pause:.2f}" for pause in pauses), "unchecked:", *(each.unchecked for each in failovers))
    # Half a round trip for the close; one each for the pre-vote, the vote and the term's first entry; two for a check.
    assert statistics.median(pauses) <= limits.ELECTION_MAX_SECONDS + 5.5 * FAR_SECONDS


@pytest.mark.parametrize("upgraded", [(1,), (2, 3)], ids=["this version leads", "the release leads"])
def test_partial_upgrade_does_not_slow_down_mail_checks(
    providers: Providers, installed: Callable[[str], Path], upgraded: tuple[int, ...]
) -> None:
    for node in providers.nodes.values():
        node.release = installed(PREDECESSOR)
    providers.form()
    providers.move(all_apart(FAR_SECONDS))
    released = providers.check(ALL, per_second=10, count=600)

    for number in upgraded:
        providers.nodes[number].release = None
    providers.move(all_apart(FAR_SECONDS))
    assert {host for host in ALL if PREDECESSOR not in providers.nodes[host].output_of("--version")} == set(upgraded)
    term = providers.term(1)
    mixed = providers.check(ALL, per_second=10, count=600)
    ratios = [median_seconds(mixed, host) / median_seconds(released, host) for host in ALL]
    print("time of a check, divided by the release's:", *(f"{ratio:.2f}" for ratio in ratios))
    assert providers.term(1) == term
    assert unchecked(mixed) <= unchecked(released)
    assert max(ratios) <= 1.1  # The medians of two equal runs differ by some percent.
    print(providers.fail_over())  # This fails unless the other version takes over.
