"""Helpers for work that runs on other threads, and the supervision of that work.

* To repeat work, and raise an alarm after an error, use `background.Background`, or `repeat` on an event loop.
  `occasional.Occasional` does the same, but has a thread only while a step is due.
* To start a thread that cannot be restarted, use `SupervisedPart.new_thread`.
* To monitor work that may keep failing or hang, use `jobs.Job`.
* `threads` runs a call on another thread, and `fan_out` queries all members with a deadline.
* `internal.throttling.duty_cycle` throttles long-running work.
* To log without waiting for the application's handlers, use `get_queued_logger` of `internal.reporting.loggers`, or
  its `get_logger` on the library's threads.
"""
