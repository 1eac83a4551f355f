"""Generates input for postgrey's `postgreyreport` program.

That program does not read postgrey's log. It reads the deferrals in Postfix's log, and lists those that have not passed
according to postgrey's database. That database records no passes while postgrey is not running, so this module itself
filters out the mail that has passed.
"""

from collections import defaultdict
from collections.abc import Iterator

from raftcluster.mail.maillog.merge import Batches, greylist_entries
from raftcluster.mail.maillog.postgrey import reject_line
from raftcluster.mail.maillog.waits import MailWait, OpenWaits


def postgreyreport_lines(batches: Batches) -> Iterator[str]:
    """Yield a line in Postfix's log format for each deferral of a mail that has not passed.

    Args:
        batches: The mail logs, as returned by `node.logs`, `client.logs` and `read_logs`.
    """
    waits = OpenWaits()
    lines = defaultdict[MailWait, list[str]](list)
    for node, entry in greylist_entries(batches):
        for expired in waits.expire(entry.time):
            yield from lines.pop(expired)
        if wait := waits.add(node, entry):
            if wait.has_passed:
                lines.pop(wait, None)
            else:
                lines[wait].append(reject_line(node, entry))
    for rest in lines.values():
        yield from rest
