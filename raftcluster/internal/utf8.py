"""Truncation of text to a size in bytes."""


def truncate(text: str, size: int, errors: str = "backslashreplace") -> str:
    """Return as many whole characters of `text` as fit into `size` bytes of UTF-8.

    `errors` is the handler of `str.encode` that replaces lone surrogates. `apply` stores the result as the text of a
    rejection, so it must not change.
    """
    return text[:size].encode("utf-8", errors)[:size].decode("utf-8", "ignore")
