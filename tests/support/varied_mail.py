"""Random mail that a greylist with its defaults has not seen, and so defers."""

from collections.abc import Iterator
from random import Random
from string import ascii_lowercase
from typing import Any


def varied_mail(seed: object) -> Iterator[dict[str, Any]]:
    """Yield the arguments of checks without end. Another seed gives other triplets."""
    random = Random(str(seed))

    def word() -> str:
        return "".join(random.choices(ascii_lowercase, k=random.randrange(8, 20)))

    while True:
        network, host = random.choices(range(1, 250), k=2)
        domain = f"{word()}.example"
        yield {
            "client": random.choice([f"198.18.{network}.{host}", f"2001:db8:{network:x}::{host:x}"]),
            "client_name": random.choice([None, f"mail.{domain}", f"dsl-{network}-{host}.{word()}.example"]),
            "sender": random.choice([word(), word().title(), f"{word()}+{word()}", f"bounce-{host}"]) + f"@{domain}",
            "recipient": f"{word()}@example.test",
            "helo": domain,
        }
