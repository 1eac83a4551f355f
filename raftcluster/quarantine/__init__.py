"""The quarantine of `serve --quarantine`. Begin with `keeper`: it holds what the `receiver` takes from Postfix, in the `store`.

`copies` brings the messages of other hosts there, and deletes those without a record.
"""
