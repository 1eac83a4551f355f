"""The limits of the greylist that several modules use. Times are in seconds and sizes in bytes."""

from __future__ import annotations

from typing import Final

from raftcluster.internal.limits import MIB

ADDRESS_BYTES: Final = 6_144
"""A longer sender or recipient is shortened before it goes into a record."""
DNS_WAIT_SECONDS: Final = 1.0
"""A check waits this long for DNS, and then goes on without the answer."""
DNSBL_TEST_SECONDS: Final = 60.0
"""This much time passes between two tests of a block list."""
DNS_ABSENT_SECONDS: Final = 300.0
"""A name is believed to have no record for at most this long."""
SPF_SECONDS: Final = 20.0
"""One SPF evaluation may take this long (RFC 7208, 4.6.4)."""
SPF_QUESTIONS: Final = 24
"""An SPF evaluation that asks more DNS questions ends in permerror. The number allows for ten terms, one of them an
`mx` of ten hosts, and for the client's names."""
SPF_TERM_BYTES: Final = 1_500
"""An SPF evaluation ends in permerror if its terms together are longer. Networks that do not contain the client do not
count."""
LIST_FILES_ENTRIES: Final = 250_000
"""All list files together may have this many entries. Every node holds them in memory, and indexes a file that has
changed."""
LIST_FILES_BYTES: Final = 32 * MIB
"""All list files together may be this large, because they are read between two log entries. The same limit applies to
those that are being uploaded."""
LIST_EXPRESSIONS: Final = 1_000
"""A list file may have this many regular expressions."""
CHECK_PARTS: Final = 32_768
"""The C extension remembers what it has learnt about this many clients, and as many names, domains and recipients."""
