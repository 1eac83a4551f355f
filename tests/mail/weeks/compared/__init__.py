"""Plays the same generated weeks of mail on a release and on this checkout, and compares all that they show.

    python -m tests.mail.weeks.compared --seed 1000 --weeks 500

`judge` starts a `player` process for each version, and compares their transcripts. A player makes the nodes'
`surroundings` repeatable, and plays each `week` at a new `site`. `senders` has the mail, `administration` has what
the administrator does, and `zones` has the name server. `wording` lists the texts that may differ.

The player runs under both versions. So it uses public names, `raftcluster.testing`, and the greylist's `machine` and
`dns`. The little else that it knows of the product is named in `surroundings`.
"""
