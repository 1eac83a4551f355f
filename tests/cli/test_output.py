"""How the commands print values."""

from raftcluster.cli import output


def test_zero_timestamp_is_printed_as_a_dash(capsys):
    output.document({"policy": {"asked_ms": 0}})
    assert capsys.readouterr().out.split() == ["policy", "asked", "-"]
