"""Helpers shared by the library's packages. Applications must not import them: their names may change in any release.

    host           the part of a node that the APIs use, and the main interface inside the library
    limits         the limits of the core
    arguments      validation of the public API's arguments
    text_files     decoding of the files that users supply
    sheets         the reader of CSV files with a header
    lazy           imports on first use
    utf8           truncation of text to a size in bytes
    machines/      helpers for state machines
    retries/       request ids and deduplication
    concurrency/   background threads and their supervision
    waiting/       waiting primitives for threads and asyncio tasks
    throttling/    rate limits
    timing/        timeouts over long distances, and clock jumps
    system/        the operating system
    reporting/     advice, dashboard panels and exception texts

From the rest of the library, these helpers depend only on `codec`, `errors`, `machine` and `status`. Anything that only
one feature needs, such as its messages, belongs in that feature's package.
"""
