"""1,000 marked mails are held and released on three hosts while nodes are killed at random.

`SEED` chooses the hosts and the moments.
"""

import os
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from typing import Any

import pytest

from raftcluster.errors import OutcomeUnknown, Rejected, Unavailable
from tests.e2e.daemons.postfix import DOMAIN, SystemLog
from tests.e2e.hosts import Hosts
from tests.e2e.mail_hosts.quarantine_hosts import QuarantineHosts, quarantine_hosts
from tests.e2e.quarantine_lines import MARKED_BY_SENDER
from tests.support.helpers import eventually

pytestmark = pytest.mark.nightly(part="mail-hosts")

SEED = int(os.environ.get("SEED", "1"))
MAILS = 1_000
ROUNDS = 5
CLAIM_SECONDS = 10.0
SECONDS = 300.0


def under_kills(site: QuarantineHosts, random: Random, step: Callable[[int], None], progress: Callable[[], int]) -> int:
    """Call `step` for each mail, and return the number of kills.

    In each round one or two nodes are killed and restarted when `progress` reaches a random number.
    """
    kills, share = 0, MAILS // ROUNDS
    with ThreadPoolExecutor(6) as pool:
        for first in range(0, MAILS, share):
            victims = random.sample(site.hosts.numbers, random.choice((1, 1, 2)))
            moment = first + random.randrange(1, share * 3 // 4)
            steps = pool.map(step, range(first, first + share))
            eventually(lambda: progress() >= moment, SECONDS, f"{moment} mails are through")  # noqa: B023
            for number in victims:
                site.nodes[number].kill()
            for number in victims:
                site.launch(number)
            for number in victims:
                site.wait(number)
            list(steps)
            kills += len(victims)
    return kills


def records(site: QuarantineHosts) -> list[dict[str, Any]]:
    """The list, which is the same on all hosts."""
    site.settle()
    first, *others = (site.held(number) for number in site.hosts.numbers)
    assert all(each == first for each in others)
    return first


@pytest.mark.timeout(1200)
def test_no_mail_is_lost_or_misdelivered_when_nodes_are_killed(
    hosts: Hosts, system_log: SystemLog, tmp_path: Path
) -> None:
    print(f"SEED={SEED}")
    random, began = Random(SEED), time.monotonic()
    recipients = [f"user{mail}@{DOMAIN}" for mail in range(MAILS)]
    routes = [random.sample(hosts.numbers, 2) for _ in range(MAILS)]
    with quarantine_hosts(hosts, system_log, tmp_path, MARKED_BY_SENDER) as site:

        def logged(text: str) -> int:
            return sum(postfix.log().count(text) for postfix in site.postfix.values())

        def send(mail: int) -> None:
            site.send(routes[mail][0], f"mail {mail}", recipients[mail])

        kills = under_kills(site, random, send, lambda: logged("status=sent"))
        eventually(lambda: logged("status=sent") >= MAILS and not site.queued(), SECONDS, "the queues are empty")
        held = records(site)
        times = Counter(row["first"] for row in held)
        lost, twice = [each for each in recipients if not times[each]], [each for each in times if times[each] > 1]
        print(f"{len(held)} held under {kills} kills: {len(lost)} lost, {len(twice)} held twice")
        print(f"{logged('status=deferred')} attempts of Postfix were deferred")
        assert (lost, twice, site.deliveries()) == ([], [], [])
        eventually(lambda: all(len(site.files(each)) == MAILS for each in hosts.numbers), SECONDS, "all have copies")

        ids, released = {row["first"]: row["id"] for row in held}, list[int]()

        def release(mail: int) -> None:
            def is_released() -> bool:
                try:
                    site.client(routes[mail][1]).quarantine.release(ids[recipients[mail]], 1, claim=CLAIM_SECONDS)
                except Unavailable, OutcomeUnknown:  # That includes `Claimed`.
                    return False
                except Rejected as error:
                    if error.code != "quarantine-delivered":
                        raise
                return True

            eventually(is_released, SECONDS, f"mail {mail} is released")
            released.append(mail)

        kills = under_kills(site, random, release, lambda: len(released))
        eventually(lambda: not site.queued(), SECONDS, "the queues are empty")
        delivered = Counter(site.deliveries())
        again = {recipient: count for (_, recipient), count in delivered.items() if count > 1}
        print(f"{len(delivered)} released at another host under {kills} kills, {len(again)} of them delivered again")
        print(f"{time.monotonic() - began:.0f} s, load {os.getloadavg()[0]:.1f}")
        assert set(delivered) == {(f"mail {mail}", recipients[mail]) for mail in range(MAILS)}
        assert [row["delivered"] for row in records(site)] == [1] * MAILS
        assert logged("status=bounced") == 0
        for recipient, count in again.items():  # A node that dies after Postfix's answer leaves its claim to run out.
            assert site.client(1).quarantine.show(ids[recipient]).recipients[0].claims >= count
