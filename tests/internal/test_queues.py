"""`get_within` does not hang, however short its timeout is."""

from __future__ import annotations

import threading
from queue import Empty, SimpleQueue

import pytest

from raftcluster.internal.waiting.queues import get_within


@pytest.mark.slow
@pytest.mark.timeout(60)
@pytest.mark.parametrize("seconds", [0, 1e-9, 1e-7, 1e-6])
def test_get_with_a_tiny_timeout_does_not_hang(seconds):
    for number in range(2000):
        queue = SimpleQueue()
        with pytest.raises(Empty):
            get_within(queue, seconds)
        queue.put(number)
        assert get_within(queue, seconds) == number
        with pytest.raises(Empty):
            get_within(queue, seconds)


@pytest.mark.parametrize("seconds", [60, None])
def test_items_from_another_thread_arrive_in_order(seconds):
    questions = SimpleQueue()
    answers = SimpleQueue()

    def echo():
        for question in iter(questions.get, None):
            answers.put(question)

    thread = threading.Thread(target=echo, daemon=True)
    thread.start()
    for number in range(1000):
        questions.put(number)
        assert get_within(answers, seconds) == number
    questions.put(None)
    thread.join()
