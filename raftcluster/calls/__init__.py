"""Calls from other processes on the host: their descriptions, the wire protocol, and the client side of the socket.

Start reading at `call_table`, which explains how to add a call. A call goes through `node_client` to `node_connection`,
which chooses one of two paths: `socket_pool` on the caller's thread, or `shared_socket` on a background thread. Both
follow the rules in `conversation`, and use a `node_socket`. `socket_clients` has the connections of a `Worker` and of a
`Client`, and `protocol` defines the messages. The node's side is in `raftcluster.server`.

Clients and nodes of different releases must interoperate, so calls and fields may be added but never changed.
"""
