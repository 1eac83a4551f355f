"""Shared files: the same lookup tables on every mail host.

Each file is a configuration key, and each node copies these keys to a folder. Start with `api`. `content` has the rules
for names and stored text, `source` validates the input of `put`, and `entries` parses a table as Postfix does. `writer`
maintains the folder, `postfix` runs `postmap`, and `usage` checks how Postfix's configuration refers to the files.
"""
