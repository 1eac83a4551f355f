"""How threads and asyncio tasks wait for the node, and how they are woken.

Start with `aio`, which provides awaitable variants of blocking calls, and blocking iterators. `call_threads` runs such
calls, `call_slots` limits their concurrency, and `completions` awaits those that must not be abandoned.
`deadlines` has the time of a call that consists of several requests.

`cursors` waits for a state machine's next item, `leaders` for the next leader, and `wait_queues` for a caller's turn.
`wakes` and `flags` are the signals that end a wait, and `queues` waits for the next item from another thread.
"""
