"""The sockets and the web server by which other processes reach a node. They know no feature of an extension.

Begin with `service`, which starts them. A call goes from `admin` (for administrators) or `worker` through
`raftcluster.calls` to the socket. There `client_connection` reads it, and `call_server` executes it.
It may first wait in a `call_queue`, or be answered from the `config_cache`.

1. The event loops never wait: commands are submitted, and everything that may wait runs on a thread.
2. A client cannot make the node keep more than a bounded amount for it, nor delay another one.
"""
