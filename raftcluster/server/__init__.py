"""The sockets and the web server through which other processes reach a node.

They are independent of any extension's features. Start reading at `service`, which starts them. A call travels from
a `Worker` or a `Client` through `raftcluster.calls` to the socket, where `client_connection` reads it and `call_server`
executes it. It may first wait in a `call_queue`, or be answered from the `config_cache`. Its result is packed in
`packed_results`. `control_server` and `worker_server` specialize that server for each socket, and `streams` sends
streamed results.

Two rules apply throughout:

1. The event loops never block: commands are submitted asynchronously, and anything that may block runs on a thread.
2. A client can neither make the node buffer an unbounded amount of data for it, nor delay another client.
"""
