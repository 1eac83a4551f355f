"""Validation of the mails of `check_many`, and collection of their verdicts in order. Used by nodes and workers."""

import threading
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from raftcluster.errors import RaftclusterError, Rejected
from raftcluster.internal.arguments import invalid
from raftcluster.mail.greylist.dns.nameservers import packed_address
from raftcluster.mail.greylist.machine.check import Mail
from raftcluster.mail.greylist.machine.rules import network_of, normal_recipient
from raftcluster.mail.greylist.verdict import Verdict

Answer = Verdict | RaftclusterError
OnAnswers = Callable[[Sequence[int], Sequence[Answer]], None]
"""Callback that receives the indexes of some mails in the caller's list, and the answer for each."""
OnVerdict = Callable[[Verdict | None, RaftclusterError | None], None]
"""Callback that receives either a verdict or an error, such as `Rejected` for an invalid request."""
ONLY: Final = (0,)
"""The indexes of a list of one."""


def answer_part(
    on_answers: OnAnswers, in_list: Sequence[int], indexes: Sequence[int], answers: Sequence[Answer]
) -> None:
    """Pass on answers for a part of a list. `in_list` has the index in the whole list of each mail of the part."""
    on_answers([in_list[index] for index in indexes], answers)


def to_mails(mails: Iterable[Mail]) -> list[Mail]:
    """Copy the mails to a list that the caller cannot change. Raises `Rejected` if `mails` is not a collection."""
    if isinstance(mails, (Mail, str, bytes, dict)) or not isinstance(mails, Iterable):
        raise invalid("mails", mails, "give a list of Mail")
    return list(mails)


def check_types(mail: object) -> None:
    """Raise `Rejected` if an argument of a check has the wrong type."""
    if not isinstance(mail, Mail):
        raise invalid("mail", mail, "give a Mail")
    fields: tuple[object, ...] = mail
    client, client_name, sender, recipient, instance, _, _, helo, _ = fields
    if not isinstance(client, str):
        raise invalid("client", client, "give the IP address as a string")
    for name, given in (("sender", sender), ("recipient", recipient)):
        if not isinstance(given, (str, bytes)):
            raise invalid(name, given, 'give the address as a string; the null sender is ""')
    for name, given in (("client_name", client_name), ("instance", instance)):
        if given is not None and not isinstance(given, str):
            raise invalid(name, given, "give a string")
    if helo is not None and not isinstance(helo, (str, bytes)):
        raise invalid("helo", helo, "give a string")
    if mail.pool:
        raise invalid("pool", mail.pool, "leave it out: the node finds the pool")


def check_client(client: str) -> None:
    """Raise `Rejected` unless `client` is an IP address. The cheap `packed_address` is tried first."""
    try:
        packed_address(client)
    except OSError, ValueError:
        network_of(client, 32, 128)


def check_valid(mail: Mail) -> None:
    """Raise `Rejected` if the mail has a field of the wrong type, or an invalid client or recipient."""
    check_types(mail)
    check_client(mail.client)
    normal_recipient(mail.recipient)


def check_mail(mail: Mail, index: int) -> None:
    """Raise `Rejected`, naming the mail's `index` in its list, if the mail is invalid."""
    try:
        check_valid(mail)
    except Rejected as error:
        raise Rejected(f"mails[{index}]: {error.message}", subject=error.subject, remedy=error.remedy) from None


class AnswerSheet:
    """The answers to a list of mails, which arrive in parts. May be used from any thread."""

    __slots__ = ("_answers", "_lock", "_missing", "_on_done", "mails")

    def __init__(self, mails: list[Mail], on_done: Callable[[], None]) -> None:
        """Create an empty sheet for `mails`. `on_done` is called when all of them have their answers."""
        self.mails = mails
        self._on_done = on_done
        self._answers: list[Any] = [None] * len(mails)
        self._missing = len(mails)
        self._lock = threading.Lock()
        if not mails:
            on_done()

    @property
    def is_complete(self) -> bool:
        """Whether all mails have their answers."""
        return not self._missing

    def put(self, indexes: Sequence[int], answers: Sequence[Verdict | RaftclusterError]) -> None:
        """Store the answers for `indexes`, which must be in ascending order."""
        with self._lock:
            if len(indexes) == len(self._answers):
                self._answers[:] = answers
            else:
                for index, answer in zip(indexes, answers, strict=True):
                    self._answers[index] = answer
            self._missing -= len(indexes)
            if self._missing:
                return
        self._on_done()

    def verdicts(
        self, overdue: Callable[[Mail], Verdict], record: Callable[[Sequence[Mail], Sequence[Answer]], None]
    ) -> list[Verdict]:
        """Return the verdicts received so far, filling in those of unanswered mails by calling `overdue`.

        Passes all answers to `record`, and then raises the first error among them.
        """
        answers = self._answers
        if self._missing:
            with self._lock:
                answers = answers.copy()
            answers = [answer or overdue(mail) for mail, answer in zip(self.mails, answers, strict=True)]
        record(self.mails, answers)
        for answer in answers:
            if isinstance(answer, BaseException):
                raise answer
        return answers
