"""The version of raftcluster. The wheel, the Debian package, the default product and the mail log take it from here."""

VERSION = "4.0.0"
