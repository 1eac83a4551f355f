"""The help desk: a web page on which staff find waiting and held mail, and let it through. Start with `desk`.

A caller of `/desk/waiting` may get a row's `key` twice, and must pass it to `/desk/let-through` unchanged. If the mail
has no record, the key points into a host's log, and that host must be up. The row's `sender` is the normalized address,
and `logged_sender` the real one.
"""
