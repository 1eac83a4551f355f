"""How the commands print values."""

from raftcluster.cli import output


def test_a_time_that_never_was_is_no_date(capsys):
    output.document({"policy": {"asked_ms": 0}})
    assert capsys.readouterr().out.split() == ["policy", "asked", "-"]
