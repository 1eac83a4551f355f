"""The same tables on every mail host.

A file is a key of the configuration, and each node copies these keys to a folder. Begin with `api`. `content` has the
rules for names and stored text, `source` checks what `put` is given, and `entries` reads a table as Postfix does.
`writer` keeps the folder, `postfix` runs `postmap`, and `usage` judges how Postfix's configuration names the files.
"""
