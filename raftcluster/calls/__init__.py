"""Calls from other processes of the host: how one is described, how it travels, and the caller's end of the socket.

Begin with `call_table`, which explains how to add a call. A call goes through `node_client` to `node_connection`, which
chooses one of two ways: `socket_pool` on the caller's thread, or `shared_socket` on a thread of its own. Both follow
the rules in `conversation`, and use a `node_socket`. `protocol` has the messages. The node's end is in
`raftcluster.server`.

Clients and nodes of different releases work together, so calls and fields are added, and never changed.
"""
