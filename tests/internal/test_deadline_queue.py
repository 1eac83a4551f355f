"""The admission rule, on a simulated clock."""

from collections import deque

import pytest

from raftcluster.internal.throttling.deadline_queue import MAX_IN_FLIGHT, MAX_WAITING, DeadlineQueue, Ticket


@pytest.mark.slow
@pytest.mark.parametrize("size", [5, 20, 400])
def test_server_maintains_goodput_when_load_is_three_times_its_capacity(size):
    """The server finishes one ticket in each step of 10 ms, also if it has expired."""
    queue = DeadlineQueue()
    started = deque()
    is_timely = []
    for step in range(3_000):
        now = step / 100
        for _ in range(3):
            queue.enqueue(Ticket(None, size, now + 2), now)
        queue.expire(now)
        started += queue.admit(now)
        ticket = started.popleft()
        queue.release(ticket, size, now)
        is_timely.append(now <= ticket.end)
    assert sum(is_timely[-1_000:]) >= 700


def test_queue_orders_by_deadline_but_puts_nearly_expired_items_last():
    queue = DeadlineQueue()
    for name, end in {"patient": 60, "urgent": 4, "also urgent": 4, "pressed": 2, "expired": 1}.items():
        queue.enqueue(Ticket(name, MAX_IN_FLIGHT, end), 0)
    order = []
    while tickets := queue.admit(1.5):
        (ticket,) = tickets
        order.append(ticket.work)
        queue.release(ticket, ticket.size, 1.5)
    assert order == ["urgent", "also urgent", "patient", "pressed"]
    assert [each.work for each in queue.expire(1.5)] == ["expired"]


def test_full_queue_rejects_new_work():
    queue = DeadlineQueue()
    assert queue.enqueue(Ticket(None, MAX_WAITING, 1), 0)
    assert not queue.enqueue(Ticket(None, 1, 1), 0)
