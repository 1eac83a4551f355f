"""A listing decodes few notifications in each turn on the tick thread."""

from raftcluster.notifications import api
from raftcluster.notifications.machine import NotificationsMachine, read_page
from tests.support.builders import make_notifications
from tests.support.local_host import LocalHost


def test_list_reads_notifications_in_small_pages(monkeypatch):
    sizes = []

    def counting(*arguments, **named):
        page = read_page(*arguments, **named)
        sizes.append(len(page.items))
        return page

    monkeypatch.setattr(api, "read_page", counting)
    notifications = make_notifications(LocalHost([NotificationsMachine()]))
    positions = [notifications.publish("info", "text") for _ in range(250)]
    assert [each.position for each in notifications.list()] == positions
    assert max(sizes) <= 100
