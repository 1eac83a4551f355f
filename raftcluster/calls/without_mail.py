"""The error for using a mail feature in a cluster without mail. It can be raised without loading the mail code."""

from typing import Final

from raftcluster.errors import Refusal

CODE: Final = "without-mail"


def without_mail(cluster: str, feature: str) -> Refusal:
    """Return the error for an attempt to use the mail feature `feature` in the cluster named `cluster`."""
    error = Refusal(
        f"cluster {cluster} was created without mail, so it has no {feature}",
        subject=feature,
        remedy="do without it, or use a cluster that was created with mail",
    )
    error.code = CODE
    return error
