"""The note on the limits of a cluster with two voters. `setup` and `status` show it, and a forming host logs it."""


def two_hosts_note(*, has_mail: bool) -> str:
    """Return a note on what the remaining host can and cannot do if the other one fails."""
    if has_mail:
        abilities = (
            "greylists, passes or defers mail (you choose with the setting on_unavailable), keeps its tables, "
            "and releases held mail with --alone, but accepts no changes and holds no new mail"
        )
    else:
        abilities = "answers local reads, but accepts no changes"
    return (
        f'if one host fails, the other {abilities}; a third voter fixes that ("Two hosts" in docs/cluster/members.md)'
    )
