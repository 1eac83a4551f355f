"""The mail product: eight extensions on top of the library, which imports nothing from here.

    greylist/     defers mail from unknown senders, with state shared by all nodes
    policy/       answers Postfix's policy requests with the greylist's verdicts
    maillog/      logs every decision about mail, and merges the logs of all members
    report/       summarizes the mail logs
    quarantine/   holds marked mail, and releases it at any node
    files/        keeps Postfix's lookup tables identical on every host
    desk/         lets a help desk find mail, and let it through
    postfix/      reports what the site's Postfix needs, and which of its settings defeat a feature

In each folder, `extension` attaches the feature to the node. Where a feature needs them, `api` is the application's
interface, `remote` defines the calls from other processes, and `machine` holds the replicated state. Next to the
folders, `extensions` lists all eight, and `postconf` reads Postfix's configuration for them.
"""
