"""Greylist limits that are shared by several modules. Times are in seconds and sizes in bytes."""

from typing import Final

from raftcluster.internal.limits import MIB

ADDRESS_BYTES: Final = 6_144
"""Maximum length of a sender or recipient in a record. Longer addresses are shortened."""
DNS_WAIT_SECONDS: Final = 1.0
"""How long a check waits for DNS before it continues without the answer. Also the timeout of a name server probe."""
DNSBL_TEST_SECONDS: Final = 60.0
"""Interval between tests of a blocklist. Also how long the alarm lasts after a blocklist has refused a query."""
DNS_ABSENT_SECONDS: Final = 300.0
"""Maximum time for which a negative DNS answer is cached."""
SPF_SECONDS: Final = 20.0
"""Timeout for one SPF evaluation (RFC 7208, 4.6.4)."""
SPF_QUESTIONS: Final = 24
"""Maximum number of DNS queries in an SPF evaluation. Exceeding it is a permerror.

The limit allows for ten terms, including an `mx` with ten hosts, plus lookups of the client's reverse DNS names.
"""
SPF_TERM_BYTES: Final = 1_500
"""Maximum total length of the terms in an SPF evaluation. Exceeding it is a permerror.

Networks that do not contain the client do not count.
"""
LIST_FILES_ENTRIES: Final = 250_000
"""Maximum total number of entries in list files.

Every node except an arbiter holds them in memory, and reindexes a changed file.
"""
LIST_FILES_BYTES: Final = 32 * MIB
"""Maximum total size of the list files.

The limit exists because a node cannot apply log entries while it reads the files from its tables. The same limit
applies to the files that are being uploaded.
"""
LIST_EXPRESSIONS: Final = 1_000
"""Maximum number of regular expressions in one list file."""
CHECK_PARTS: Final = 32_768
"""Capacity of each cache for client names, sender domains or recipients."""
