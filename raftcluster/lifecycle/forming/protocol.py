"""The forming protocol: an empty host's question and its answer, exchanged on a join connection.

See `membership.joining.join_protocol` for that connection's other messages.

    empty host                                any listed host
                            <-- nonce
    {"form": [question, proof]}  -->          refuses without a valid proof, and reveals nothing
                            <-- {"answer": [answer, proof]}

A proof is an HMAC over both nonces, the answering side's certificate, and the messages so far. It therefore cannot be
replayed on another connection, and the certificate needs no other verification. Neither the roster's secret nor a
token's secret is ever sent.
"""

import hmac
import secrets
from collections.abc import Callable
from contextlib import closing
from typing import Final, NamedTuple

from raftcluster.codec import Value, pack, unpack
from raftcluster.errors import Rejected, TryAgain
from raftcluster.lifecycle.forming.roster import Roster
from raftcluster.membership.joining.join_protocol import NONCE_BYTES, field, refusal
from raftcluster.membership.state.records import rejected
from raftcluster.membership.state.tables import expect
from raftcluster.transport.certificates import Token, certificate_hash
from raftcluster.transport.connect import dial_any_cluster
from raftcluster.transport.handshake import check_member_version
from raftcluster.transport.ports import Address
from raftcluster.transport.stream import TlsStream

EMPTY: Final = "empty"
MEMBER: Final = "member"
INVITED: Final = "invited"
WAIT: Final = "wait"
OTHER_SECRET: Final = "other-secret"
"""The error code with which a host refuses a question whose proof is wrong."""
WITHOUT_MAIL: Final = " without mail"
"""Suffix of `Question.listing` from a host that would found a cluster without mail.

It is a suffix, because a question has a fixed number of fields.
"""


class Question(NamedTuple):
    """An empty host's question, which carries its settings and its name."""

    cluster: str
    listing: str
    name: str
    wants_token: bool = False
    token_id: str = ""
    """Token id of an interrupted attempt to join, or "". `node_id` is the node id of the same attempt."""
    node_id: str = ""


class FormingAnswer(NamedTuple):
    """The answer to a `Question`: the state of the host that was asked."""

    state: str
    text: str = ""
    """The host's name if `state` is `EMPTY`, the token's id if it is `INVITED`, or the reason if it is `WAIT`."""
    root_hash: bytes = b""


def ask(roster: Roster, address: Address, origin: str, question: Question) -> FormingAnswer:
    """Send `question` to the host at `address` from the local address `origin`, and return its verified answer.

    Raises:
        Rejected: The host has a different secret, or none. The code is `OTHER_SECRET`.
        RaftclusterError: The connection failed, as for `dial_any_cluster`.
    """
    with closing(dial_any_cluster(address, origin)) as stream:
        check_member_version(stream.greeting)  # Before the question, which may make it replace a member.
        challenge = field(stream.receive(), "nonce", bytes)
        asked = pack([secrets.token_bytes(NONCE_BYTES), *question])
        exchange = [challenge, certificate_hash(stream.peer_certificate or b""), asked]
        stream.send({"form": [asked, roster.digest("question", *exchange)]})
        reply = stream.receive()
    if isinstance(reply, dict) and "refused" in reply:
        error = refusal(reply)
        if isinstance(error, Rejected | TryAgain) and error.code != OTHER_SECRET:
            raise rejected(OTHER_SECRET, "its node runs without a secret", remedy="give it the same three settings")
        raise error
    answered, proof = expect(field(reply, "answer", list), (bytes, bytes))
    _check(proof, roster.digest("answer", *exchange, answered))
    return FormingAnswer(*expect(unpack(answered), (str, str, bytes)))


def answer(
    roster: Roster, stream: TlsStream, challenge: bytes, form: Value, decide: Callable[[Question], FormingAnswer]
) -> None:
    """Verify the question in `form` and, if it is about the same cluster, reply with the result of `decide`.

    Raises:
        Rejected: The question is malformed, or its proof is wrong.
        RaftclusterError: The stream failed.
    """
    asked, proof = expect(form, (bytes, bytes))
    exchange = [challenge, certificate_hash(stream.certificate or b""), asked]
    _check(proof, roster.digest("question", *exchange))
    question = Question(*expect(unpack(asked), (bytes, str, str, str, bool, str, str))[1:])
    other = FormingAnswer(WAIT, f"the cluster's name is {roster.name} there, and {question.cluster} here")
    answered = pack([*(decide(question) if question.cluster == roster.name else other)])
    stream.send({"answer": [answered, roster.digest("answer", *exchange, answered)]})


def token(roster: Roster, name: str, token_id: str, root_hash: bytes) -> Token:
    """Derive the token with the id `token_id` for the host `name`.

    Both sides derive its secret from the roster, and can do so again after a crash. The cluster accepts the token for
    only one key.
    """
    return Token(token_id, roster.digest("token", roster.name, name, token_id)[:16], root_hash)


def _check(proof: bytes, expected: bytes) -> None:
    if not hmac.compare_digest(proof, expected):
        raise rejected(OTHER_SECRET, "the secrets differ", remedy="copy the same secret file to every host")
