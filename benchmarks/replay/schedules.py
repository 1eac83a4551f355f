"""Retry schedules: the seconds from a message's first attempt to each retry.

README.md in this folder names the sources.
"""

from collections.abc import Callable, Iterator
from itertools import count
from random import Random

MINUTE, HOUR, DAY = 60, 3600, 86_400

Schedule = Callable[[Random], Iterator[int]]


def _listed(*times: str) -> Schedule:
    """Retries at these minutes:seconds. Assumed: the last interval repeats."""
    seconds = [int(time[:-3]) * MINUTE + int(time[-2:]) for time in times]

    def schedule(_: Random) -> Iterator[int]:
        yield from seconds[:-1]
        yield from count(seconds[-1], seconds[-1] - seconds[-2])

    return schedule


def _queue(run: int, pause: Callable[[int], int]) -> Schedule:
    """A queue that is run every `run` seconds, in which a message rests for `pause(its age)` after an attempt."""

    def schedule(random: Random) -> Iterator[int]:
        due = pause(0)
        for age in count(random.randint(1, run), run):
            if age >= due:
                yield age
                due = age + pause(age)

    return schedule


# Pagani et al. measured these four.
GOOGLE = _listed("6:02", "29:02", "56:36", "98:44", "162:03", "229:44", "309:05", "434:46")
MICROSOFT = _listed("1:01", "2:03", "3:04", "5:06", "8:07", "12:08", "16:10")
YAHOO = _listed("2:07", "5:39", "12:58", "27:16", "55:13", "109:35", "216:47", "430:36")
GMX = _listed("5:01", "12:33", "23:50", "40:46", "66:09", "104:14", "161:22", "247:04", "375:36")
AMAZON = _listed("5:38", "11:16")  # The first is from a log in postgrey's bug tracker; the second is assumed.

POSTFIX = _queue(300, lambda age: min(max(age, 300), 4000))
# Pauses that begin with an hour at the age of two, and grow by half, are half the age. The queue interval is assumed.
EXIM = _queue(30 * MINUTE, lambda age: 15 * MINUTE if age < 2 * HOUR else age // 2 if age < 16 * HOUR else 6 * HOUR)
SENDMAIL = _queue(10 * MINUTE, lambda _: 0)  # The queue interval is assumed.
EXCHANGE = _listed("1:00", "2:00", "3:00", "4:00", "14:00")  # Four quick retries are documented; the fifth is assumed.

SOFTWARE = {EXIM: 55.73, POSTFIX: 37.70, SENDMAIL: 3.45, EXCHANGE: 0.24}
"""Percent of mail servers in Security Space's survey."""


def never(_: Random) -> Iterator[int]:
    """No retry."""
    return iter(())


def briefly(random: Random) -> Iterator[int]:
    """A bot's retries. Assumed: one to three within half an hour."""
    return iter(sorted(random.sample(range(10, 30 * MINUTE), random.randint(1, 3))))
