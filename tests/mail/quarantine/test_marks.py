"""The headers that mark a message as spam are renamed when it is released."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftcluster.mail.quarantine.marks import with_marks_renamed

REST = b"Subject: X-Spam: Yes\r\n X-Spam: Yes\r\n\r\nX-Spam: Yes\r\n"


@pytest.mark.parametrize(
    "mark",
    [
        b"X-Spam: Yes",
        b"x-spam:yes",
        b"X-Spam : Yes",
        b"X-Spam-Flag: YES",
        b"X-Spam-Status:\r\n\tYes, score=9.1\r\n\ttests=[A=9.1]",
        b"X-Spam-Level: *********",
        b"X-Spam-Score: 9.1",
        b"X-Spamd-Bar: +++++++++",
        b"X-Rspamd-Action: add header",
        b"X-Bogosity: Spam, tests=bogofilter",
    ],
)
def test_renaming_spam_headers_leaves_the_rest_of_the_message_unchanged(mark: bytes) -> None:
    renamed = mark[:2] + b"Released-" + mark[2:]
    assert with_marks_renamed(mark + b"\r\n" + REST) == renamed + b"\r\n" + REST
    assert with_marks_renamed(b"To: a\r\n%b\r\n%b\r\n" % (mark, mark)) == b"To: a\r\n%b\r\n%b\r\n" % (renamed, renamed)


@pytest.mark.parametrize(
    "field",
    [b"X-Spam: No", b"X-Spam-Status: No, score=1", b"X-Rspamd-Action: no action", b"X-Spammer: Yes", b"X-Virus: Eicar"],
)
def test_non_spam_headers_are_unchanged(field: bytes) -> None:
    assert with_marks_renamed(field + b"\r\n" + REST) == field + b"\r\n" + REST


def test_renaming_spam_headers_leaves_a_headerless_message_unchanged() -> None:
    assert with_marks_renamed(b"\r\nX-Spam: Yes\r\n") == b"\r\nX-Spam: Yes\r\n"


@pytest.mark.parametrize("name", [b"DKIM-Signature", b"ARC-Message-Signature"])
def test_only_unsigned_spam_headers_are_renamed(name: bytes) -> None:
    signed = name + b": v=1; bh=x-spam;\r\n\th = from :\r\n\tX-Spam-Score; b=x\r\nX-Spam-Score: 0.1\r\n"
    message = b"X-Spam-Score: 9\r\n" + signed + b"X-Spam: Yes\r\n" + REST
    assert with_marks_renamed(message) == b"X-Released-Spam-Score: 9\r\n" + signed + b"X-Released-Spam: Yes\r\n" + REST


PIECES = st.sampled_from([b"X-Spam: Yes", b"X-Spam-Level:", b"DKIM-Signature: h=", b"x-spam", b"\r\n", b" ", b"\xff"])


@given(st.lists(PIECES).map(b"".join))
def test_renaming_a_spam_header_only_adds_a_prefix(message: bytes) -> None:
    assert with_marks_renamed(message).replace(b"X-Released-", b"X-") == message
