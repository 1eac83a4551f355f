"""A client's connection to the policy server, without a socket."""

from select import EPOLLIN, EPOLLOUT

from raftcluster.mail.policy import connection as policy_connection
from raftcluster.mail.policy.connection import PolicyConnection

REQUEST = b"a=b\n\n"


def test_backpressure_is_applied_to_a_client_that_stops_reading():
    connection = PolicyConnection(None, lambda *_: "x" * policy_connection.POLICY_UNSENT_BYTES, 0.0)
    connection.data_received(REQUEST * 3, 0.0)
    assert connection.events() == EPOLLIN | EPOLLOUT
    connection.data_received(REQUEST, 0.0)
    assert connection.overdue(6.0, 5.0) == "is not reading its answers"
    for _ in range(4):
        assert (connection.unsent.count(b"action="), connection.events()) == (1, EPOLLOUT)
        connection.data_sent(len(connection.unsent), 0.0)
    assert connection.events() == EPOLLIN


def test_requests_received_before_eof_are_processed_sequentially():
    asked = []
    connection = PolicyConnection(None, lambda _, attributes: asked.append(attributes), 0.0)
    connection.data_received(REQUEST * 2, 0.0)
    connection.data_received(b"", 0.0)
    for count in (1, 2):
        assert (len(asked), connection.is_checking, connection.events()) == (count, True, 0)
        connection.answer("DUNNO", 0.0)
        connection.data_sent(len(connection.unsent), 0.0)
    assert (connection.is_checking, connection.events()) == (False, 0)
