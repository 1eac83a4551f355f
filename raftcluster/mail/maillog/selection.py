"""Filtering of mail log entries by client, sender and recipient."""

from collections.abc import Iterator, Mapping
from contextlib import suppress

from raftcluster.errors import Rejected
from raftcluster.internal.arguments import invalid
from raftcluster.mail.address_matching import forms_of, original_of, without_link
from raftcluster.mail.greylist.lists.file_syntax import to_patterns
from raftcluster.mail.greylist.lists.index import ListIndex
from raftcluster.mail.greylist.lists.rules import ALLOW, ListEntry, ListQuery
from raftcluster.mail.greylist.machine.rules import normal_recipient, normal_sender
from raftcluster.mail.maillog.entry import MailLogEntry
from raftcluster.mail.maillog.merge import Batch, Batches


def select_logs(
    batches: Batches,
    *,
    client: str | None = None,
    sender: str | None = None,
    recipient: str | None = None,
) -> Iterator[Batch]:
    """Filter a mail log, keeping the entries that match all given patterns.

    A pattern has the same syntax as a line in a file of the greylist's lists. It also matches other forms of a logged
    address: the original that SRS or BATV rewrote, the address without its extension, and either spelling of an
    international domain.

    Args:
        batches: The result of `Node.logs` or `read_logs`.
        client: The pattern for the client's address or name.
        sender: The pattern for the sender. An empty one selects the null sender.
        recipient: The pattern for the recipient.

    Returns:
        The same batches, each with only its matching entries.

    Raises:
        Rejected: A pattern is invalid. This is raised when the iteration starts.
    """
    given = {"client": client, "sender": sender, "recipient": recipient}
    indexes = {about: _index(about, written) for about, written in given.items() if written is not None}
    for batch in batches:
        yield batch._replace(entries=[each for each in batch.entries if _is_match(indexes, each.entry)])


def _index(about: str, written: str) -> ListIndex:
    pattern = without_link(written.strip()) or "<>"
    try:
        patterns = set(to_patterns(pattern, about))
    except Rejected as error:
        raise invalid(about, written, error.message) from error
    with suppress(Rejected):  # The unwrapped text may not be an address.
        patterns.update(to_patterns(original_of(pattern), about))
    return ListIndex.of([ListEntry(ALLOW, kind, pattern, "", "", "", 0, None) for kind, pattern in patterns], 0)


def _is_match(indexes: Mapping[str, ListIndex], entry: MailLogEntry) -> bool:
    try:
        return all(_has_match(index, about, entry) for about, index in indexes.items())
    except Rejected:  # The field is missing or invalid.
        return False


def _has_match(index: ListIndex, about: str, entry: MailLogEntry) -> bool:
    """Match one field of an entry. `index` has patterns for no other field, so those are left empty."""
    written = getattr(entry, about)
    name = entry.client_name if about == "client" else ""
    # Empty fields mean the null sender or a nameless client only in an entry about a mail.
    if not (written or name or entry.recipient):
        return False
    if about == "client":
        queries = [ListQuery(written, name, b"", b"")]
    elif about == "sender":
        queries = [ListQuery("", "", normal_sender(form), b"") for form in forms_of(written)]
    else:
        queries = [ListQuery("", "", b"", normal_recipient(form)) for form in forms_of(written)]
    return any(index.rule(query, False).entry for query in queries)
