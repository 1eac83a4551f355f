"""`raftcluster notifications`: messages from the nodes to their operators."""

from typing import Any, cast

import click

from raftcluster.cli import output
from raftcluster.cli.common import (
    Commands,
    Duration,
    author,
    control,
    json_or_text,
    reads_local_copy,
    until_interrupted,
)
from raftcluster.internal.records import plain


@click.group(cls=Commands)
def notifications() -> None:
    """Read, publish and acknowledge the cluster's notifications."""


@notifications.command("list")
@click.option("--all", "everything", is_flag=True, help="Include acknowledged notifications.")
@reads_local_copy
def list_(everything: bool) -> None:
    """List unacknowledged notifications, oldest first."""
    columns = ("position", "severity", "text", "node", "repeats")
    found = plain(control().notifications.list(acknowledged=everything, consistency="local"))
    output.result(found, output.records(*columns))


@notifications.command()
@click.argument("position", type=int)
def ack(position: int) -> None:
    """Acknowledge a notification for the whole cluster. POSITION is the position shown by `list`."""
    first = control().notifications.acknowledge(position, author=author())
    text = f"{position} is acknowledged" if first else f"{position} was already acknowledged"
    output.result({"position": position, "first": first}, text)


@notifications.command()
@click.argument("severity")
@click.argument("text")
@click.option(
    "--key", default="", help="If a notification with this key is still open, count a repeat instead of adding another."
)
@click.option("--ttl", type=Duration(), default="7d", show_default=True, help="Time until the notification is deleted.")
@click.option("--payload", help="Additional data. It is parsed as JSON if possible, and otherwise stored as text.")
def publish(severity: str, text: str, key: str, ttl: float, payload: str | None) -> None:
    """Publish TEXT to the whole cluster. SEVERITY is info, warning, error or critical."""
    data = None if payload is None else json_or_text(payload)
    position = control().notifications.publish(cast(Any, severity), text, key=key, payload=data, ttl=ttl)
    output.result({"position": position}, f"published at {position}")


@notifications.command()
@click.option("--since", type=click.IntRange(0), help="Start after this position.", show_default="the oldest")
@click.option("--consumer", metavar="NAME", help="Continue where the consumer NAME stopped, on any node.")
@click.option(
    "--batch",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Store the consumer's position after this many notifications.",
)
def follow(since: int | None, consumer: str | None, batch: int) -> None:
    """Print notifications as they arrive, until interrupted.

    With --consumer, the cluster remembers how far you have read. It stores the position after every --batch
    notifications, so at most that many are repeated after a crash. Only one process at a time can read under a
    consumer's name. --since applies only to a consumer that has no stored position yet.
    """
    until_interrupted()
    for each in control().notifications.subscribe(consumer, since=since, batch=batch):
        output.result(plain(each), f"{each.position}  {each.severity}  {each.node}  {output.text(each.text)}")


@notifications.command()
@click.argument("consumer")
@click.argument("position", type=click.IntRange(0))
def seek(consumer: str, position: int) -> None:
    """Make CONSUMER resume reading after POSITION."""
    control().notifications.seek(consumer, position)
    output.result({"consumer": consumer, "position": position}, f"{consumer} continues after {position}")


@notifications.command()
@click.argument("consumer")
def forget(consumer: str) -> None:
    """Delete the stored position of CONSUMER."""
    known = control().notifications.forget(consumer)
    text = f"{consumer} is forgotten" if known else f"{consumer} is not known"
    output.result({"consumer": consumer, "known": known}, text)
