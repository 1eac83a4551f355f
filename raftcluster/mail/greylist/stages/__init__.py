"""The pipeline that every check goes through: five stages over a list of mails. A single check is a list of one.

The policy server, the library, workers and `explain` all use it. A setting changes what happens within a stage, but not
the sequence of stages. For example, with `replicate` off, stage 3 decides from the node's own table instead of asking
the cluster. Read `pipeline`, which connects the stages, and `batch`, which they pass along. Then read the stages in
order:

=================  ===========================================================================================
`stage1_screen`    filters out invalid and exempt mail, which is answered without a command.
`stage2_pack`      packs each remaining mail into a command for the state machine.
`stage3_decide`    has the cluster decide, falling back to this node's own table or `on_unavailable`.
`stage4_review`    re-runs a mail from stage 2 if DNS or newer settings may change its verdict.
`stage5_answer`    writes the verdicts to the mail log, and hands them to the callers.
=================  ===========================================================================================

For example, Postfix asks about three mails concurrently. The first is for postmaster@, so stage 1 lets it pass. Stage 2
packs the other two, and stage 3 submits them in one operation. The cluster knows the second triplet, and defers the
third. Stage 4 passes the second verdict on, and queries DNS about the third mail. If its client is in the SPF record of
the sender's domain, the mail is re-run with that domain as its pool, because another host of the pool may have tried
before. Stage 5 delivers each of the three answers as soon as it is final.

Mails reach `Pipeline.prepare` and `Pipeline.start` from the policy server, or from `GreylistBackend.submit`, which
serves all calls of the library and of workers. `check_many` aborts between the two if a mail is invalid, so that it
checks either all mails or none.

The stages have these helpers:

* `sieve` spares stage 1 the rules for most mail.
* `allowed_clients` tells stage 2 which client networks have earned a pass without a delay.
* `intake` is the interface through which the policy server and the health probes use stages 1 to 4.
* `first_data` holds checks while the node has not received the cluster's settings and lists.
* `loop_checks` merges the `acheck` calls of an event loop into one list, before stage 1.
* `collector` merges other single checks into one batch between stages 2 and 3.
* `waiting_room` holds batches before stage 3 under overload, and `sliced_list` feeds it a long list in slices.
* `look_ahead` begins the DNS lookups of stage 4 during stage 3, for the mails that are about to be deferred.
* `verdicts` turns the outcomes of stage 3 into verdicts, and `degraded_counts` counts the degraded ones.
* `overdue` enforces the deadline if the node hangs, and `answer_sheet` gathers the answers for `check_many`.
* `awaited` logs the verdicts of a canceled `acheck_many`.

Terms used in these files:

* A *triplet* is the client's network, the sender and the recipient. Its *record* stores when it was first seen.
* A *pool* is a domain whose hosts count as one client, so that any of them may retry a mail.
* An *alias* is an additional key by which a command finds a record, such as the key of its pool. Commands have no
  aliases until all members support them, as reported by `has_aliases`.
* *Findings* are what the node has found out about a mail, and puts into its command. See `findings.Findings`.
* The *tick thread* runs Raft and applies the commands. It must never block.
* A `deadline` is a duration in seconds, and an `end` is the `time.monotonic()` value at which it expires.
"""
