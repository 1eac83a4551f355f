"""The data directory of the site's first host, filled by greylist checks."""

import shutil
from pathlib import Path
from random import Random
from typing import Final

import raftcluster
from raftcluster import Mail, Node
from tests.support.helpers import free_ports

BATCH: Final = 2_000
WINDOW_SECONDS: Final = 30 * 86_400
"""The triplets live this long, so that later runs can use the same directory."""


def new_mail(random: Random) -> Mail:
    """Return a mail of a sender that nobody has seen."""
    client = f"100.{random.randrange(256)}.{random.randrange(256)}.7"
    name = "".join(random.choices("ghijklmnop", k=9))
    sender = f"{name}@d{random.randrange(9_999)}.example"
    return Mail(client=client, sender=sender, recipient=f"u{random.randrange(4_000)}@example.org")


def filled(folder: Path, triplets: int) -> Path:
    """Return the data directory in `folder` that has this many triplets, and make it first if there is none."""
    finished = folder / f"filled-{triplets}"
    if finished.exists():
        return finished
    path = finished.with_suffix(".unfinished")
    shutil.rmtree(path, ignore_errors=True)
    folder.mkdir(parents=True, exist_ok=True)
    raftcluster.init(path, cluster="large", node="mx1", listen=("127.0.0.1", free_ports(1)[0]))
    random = Random("filling")
    with Node.open(path, ready_seconds=600) as node:
        node.greylist.configure({"window": WINDOW_SECONDS}, deadline=600)
        for done in range(0, triplets, BATCH):
            if done % 500_000 == 0:
                print(f"filling: {done:,} of {triplets:,} triplets", flush=True)
            node.greylist.check_many([new_mail(random) for _ in range(min(BATCH, triplets - done))], deadline=600)
    return path.rename(finished)
