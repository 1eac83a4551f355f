"""Reads what a cluster has in the end, for the model."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress

from raftcluster import Client, Rejected
from raftcluster.mail.quarantine.results import MessageSummary
from raftcluster.mail.quarantine.rules import Claimed
from tests.walk.application import DelayedJobs, Jobs, Reputation
from tests.walk.model import Kind, Model
from tests.walk.product import NOTIFICATION_PREFIX, TRIPLET_DOMAIN


def _messages(client: Client) -> Iterator[MessageSummary]:
    after = ""
    while True:
        page = client.quarantine.list(after)
        yield from page.messages
        if not (after := page.next):
            return


def _senders(client: Client) -> Iterator[str]:
    after = ""
    while True:
        page = client.greylist.records.show(after=after, consistency="linearizable")
        yield from (each["sender"] for each in page["records"])
        if not (after := page["next"]):
            return


def subject(message: bytes) -> str:
    return message.partition(b"Subject: ")[2].split()[0].decode()


def release_without_confirmation(client: Client) -> None:
    """Release each message whose release has never begun, unless the host asks first."""
    for message in _messages(client):
        if not message.delivered:
            with suppress(Rejected, Claimed):  # A crash during a release leaves its claim.
                client.quarantine.release(message.id, 1, expect_claims=0)


def differences(client: Client, model: Model) -> list[str]:
    """Return all that contradicts the model in the cluster that every host has joined."""
    jobs, delayed_jobs = Jobs(client), DelayedJobs(client)
    rows = Counter(Reputation(client).counts())
    total = rows.pop(Reputation.TOTAL, 0)
    notifications = [
        (each.text.removeprefix(NOTIFICATION_PREFIX), each.acknowledged)
        for each in client.notifications.list(acknowledged=True)
        if each.text.startswith(NOTIFICATION_PREFIX)
    ]
    found: dict[Kind, Counter[str]] = {
        "job": Counter(jobs.contents()),
        "delayed job": Counter(delayed_jobs.contents()),
        "message": Counter(dict(client.quarantine.headers(each.id))["Subject"] for each in _messages(client)),
        "notification": Counter(name for name, _ in notifications),
        "row": rows,
        "triplet": Counter(
            each.removesuffix(TRIPLET_DOMAIN) for each in _senders(client) if each.endswith(TRIPLET_DOMAIN)
        ),
    }
    wrong = model.differences(found)
    if total != len(rows):
        wrong.append(f"the shared row counts {total} of {len(rows)} mails")
    if ready := delayed_jobs.count_ready():
        wrong.append(f"{ready} jobs have lost their delay")
    dead = {each.item: each.reason for each in jobs.dead_letters()}
    for job, reason in dead.items():
        if reason.endswith(" has failed") and reason != f"{job} has failed":
            wrong.append(f"job {job} is a dead letter because {reason}")
    wrong += [f"job {each} is no dead letter any more" for each in model.dead_letters() - dead.keys()]
    for name, acknowledged in notifications:
        if acknowledged and acknowledged[0] != name:
            wrong.append(f"notification {name} was acknowledged with the position of {acknowledged[0]}")
    return wrong
