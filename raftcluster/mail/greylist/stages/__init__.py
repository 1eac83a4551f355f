"""The one way that every check takes, in five stages over a list of mails. A single check is a list of one.

The policy server, the library, workers and `explain` all take it. A setting changes what a stage does, and never
selects other code. Read `pipeline`, which joins the stages, and `batch`, which they hand on. Then read the stages in
order:

=================  ===========================================================================================
`stage1_screen`    sorts out the mail that is invalid or exempt. It gets its answer without a command.
`stage2_pack`      packs each other mail into a command for the state machine.
`stage3_decide`    has the cluster decide, or else this node's own table, or else the setting `on_unavailable`.
`stage4_review`    sends mail round again from stage 2, if DNS or newer settings may change its verdict.
`stage5_answer`    writes the verdicts to the mail log, and hands them to the callers.
=================  ===========================================================================================

For example, Postfix asks about three mails at once. The first is for postmaster@, so stage 1 lets it pass. Stage 2
packs the other two, and stage 3 submits them in one operation. The cluster knows the second triplet, and defers the
third. Stage 4 passes the second verdict on, and asks DNS about the third mail. If its client is in the SPF record of
the sender's domain, the mail goes round again with that domain as its pool, because another host of the pool may have
tried before. Stage 5 hands out each of the three answers as soon as it is final.

A list comes to `Pipeline.prepare` and `Pipeline.start` from `Greylist.submit_many`, `Greylist.check_many` or the policy
server. `check_many` gives up between the two if a mail is invalid, so that it checks either all mails or none. A single
check comes to `Collector.submit` from `Greylist.check` or `Greylist.submit`, which also serves the workers.

The stages have these helpers:

* `allowed_clients` tells stage 2 which client networks have earned a pass without a wait.
* `intake` is the interface through which the policy server and the health probes use stages 1 to 4.
* `collector` joins single checks into one batch between stages 2 and 3.
* `verdicts` words the outcomes of stage 3.
* `overdue` keeps the deadline if the node hangs, and `answer_sheet` gathers the answers for `check_many`.

The files use these words:

* A *triplet* is the client's network, the sender and the recipient. Its *record* says when it was first seen.
* A *pool* is a domain whose hosts count as one client, so that any of them may retry a mail.
* An *alias* is a further key by which a command finds a record, such as that of its pool. Commands have none until all
  members understand them, which `has_aliases` tells.
* *Findings* are what the node has found out about a mail, and puts into its command. See `request.Findings`.
* The *tick thread* runs Raft and applies the commands. It must never wait.
* A `deadline` is a number of seconds, and an `end` is the moment of `time.monotonic()` at which they are over.

A `.pxi` file has the loop of its stage in Cython. That loop only saves time: it leaves to Python each mail that it does
not understand. So you need not read it to know what becomes of a mail.
"""
