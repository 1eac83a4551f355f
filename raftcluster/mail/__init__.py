"""The mail product: eight extensions on top of the library, which imports nothing from here.

    greylist/     defers the mail of unknown senders, with one memory for all nodes
    policy/       answers Postfix's policy requests with the greylist's verdicts
    maillog/      logs every decision about mail, and merges the logs of all members
    report/       sums up the mail logs
    quarantine/   holds marked mail, and releases it at any node
    files/        keeps the same tables for Postfix on every host
    desk/         lets a help desk find mail, and let it through
    postfix/      says what the site's Postfix needs, and what in it defeats a feature

In each folder, `extension` joins the feature to the node, `api` is what a program calls, `remote` has the calls of
other processes, and `machine` has the replicated state. `extensions` beside the folders lists all eight, and `postconf`
reads Postfix's configuration for them.
"""
