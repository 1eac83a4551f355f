"""How threads and asyncio tasks wait for the node, and how they are woken.

Begin with `aio`, which makes the awaitable variant of a blocking call, and iterators that wait. `call_threads` runs
such calls, `call_slots` limits their number, and `completions` awaits those that must not be abandoned.

`cursors` waits for the next item of a state machine, `leaders` for the next leader, and `lines` for a caller's turn.
`wakes` and `flags` are the signals that end a wait, and `queues` waits for the next item from another thread.
"""
