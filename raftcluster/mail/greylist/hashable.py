"""Makes the fields of a mail usable as keys of caches.

A check accepts some values that cannot be hashed: a bytearray as an address, and a subclass of `str` that defines only
`__eq__`. Converting them on entry would slow down every check. Code that later handles the mails of several callers
together converts them instead, so that one such mail cannot fail the others.
"""

from raftcluster.mail.greylist.machine.check import Mail


def hashable_mail(mail: Mail) -> Mail:
    """Return a mail with the same content, whose client, name, sender and recipient can be hashed."""
    try:
        hash(mail)
    except TypeError:
        return mail._replace(
            client=plain_text(mail.client),
            client_name=mail.client_name and plain_text(mail.client_name),
            sender=_plain_address(mail.sender),
            recipient=_plain_address(mail.recipient),
        )
    return mail


def plain_text(text: str) -> str:
    """Return the characters of a string as an exact `str`, whichever methods its class overrides."""
    return str.__str__(text)


def _plain_address(address: str | bytes) -> str | bytes:
    return plain_text(address) if isinstance(address, str) else bytes(memoryview(address))
