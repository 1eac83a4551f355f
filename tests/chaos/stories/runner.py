"""Plays stories or histories side by side, shrinks one that fails, and reports."""

import shutil
import tempfile
import threading
import traceback
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple, Protocol

from tests.chaos.stories.hosts import prepare
from tests.chaos.stories.rules import Rule, Violation
from tests.chaos.stories.site import StorySite, interrupted, pause
from tests.chaos.stories.story import Story

STAGGER_SECONDS = 1.5
"""Stories begin this far apart, because forming a cluster takes the most processor time."""
_beginning = threading.Lock()


class Failure(NamedTuple):
    story: Story
    rule: Rule | None
    """This is None if the story could not be played to its end."""
    text: str
    folder: Path


class Player(Protocol):
    def __init__(self, story: Story, site: StorySite) -> None: ...

    def play(self) -> int:
        """Return the number of items whose loss was unavoidable, or raise `Violation`."""


def stories(directory: Path, player: type[Player], chosen: Sequence[Story], at_once: int, *, shrinks: bool) -> bool:
    """Return True if all stories keep the rules. The logs and data of the others stay in `directory`."""
    prepare(directory)
    failures = []
    excused = []
    pool = ThreadPoolExecutor(at_once)
    try:
        playing = {pool.submit(play, directory, player, story): story for story in chosen}
        for done in as_completed(playing):
            result = done.result()
            if isinstance(result, Failure):
                failures.append(result)
                print(f"FAILED {result.story}\n    {result.folder}: {result.text}", flush=True)
            elif result:
                excused.append(result)
                print(f"passed {playing[done]}, with the unavoidable loss of {result} items", flush=True)
            else:
                print(f"passed {playing[done]}", flush=True)
        print(f"unavoidable losses: {sum(excused)} items in {len(excused)} stories")
        print(f"stories: {len(chosen)} run, {len(chosen) - len(failures)} passed, {len(failures)} failed", flush=True)
        if failures:
            shortest = min(failures, key=lambda each: len(each.story.events))
            _report(shrink(shortest, partial(pool.map, partial(play, directory, player))) if shrinks else shortest)
    finally:
        interrupted.set()
        pool.shutdown(cancel_futures=True)
    return not failures


def play(directory: Path, player: type[Player], story: Story) -> Failure | int:
    """Return the story's failure, or else the number of items whose loss was unavoidable."""
    with _beginning:
        pause(STAGGER_SECONDS)
    folder = Path(tempfile.mkdtemp(prefix="", dir=directory))
    try:
        with closing(StorySite(story, folder)) as site:
            site.note(f"# {story}")
            excused = player(story, site).play()
    except Violation as violation:
        return Failure(story, violation.rule, str(violation), folder)
    except Exception:  # noqa: BLE001 - the other stories go on
        return Failure(story, None, traceback.format_exc(), folder)
    shutil.rmtree(folder)
    return excused


def shrink(failure: Failure, play_all: Callable[[Iterable[Story]], Iterable[Failure | int]]) -> Failure:
    """Return a failure of the same rule, from whose story nothing more can be left out."""
    for simpler in play_all(failure.story.simpler()):
        if isinstance(simpler, Failure) and simpler.rule is failure.rule:
            print(f"shrunk to {simpler.story}", flush=True)
            return shrink(simpler, play_all)
    return failure


def _report(failure: Failure) -> None:
    print((failure.folder / "transcript").read_text())
    print(f"Broken rule: {failure.rule.value}" if failure.rule else "The story could not be played.")
    print(failure.text)
    print(f"To repeat it: ./run chaos {failure.story.option} '{failure.story}'", flush=True)
