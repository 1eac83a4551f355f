"""The progress text of a certificate generation."""

from raftcluster.membership.joining.admission import generation_progress
from tests.support.certificate_simulator import three_voters


def test_rotation_progress_lists_the_pending_members() -> None:
    log = three_voters()
    names = {each.node_id: each.name for each in log.view.live().values()}
    number = log.view.newest + 1
    assert generation_progress(log.view, number) == f"generation {number}: not under way"
    log.apply("rotate", "x", [], False)
    log.apply("csr", number, "n1", b"csr-n1")
    waits = f"waiting for {names['n2']}, {names['n3']}"
    assert generation_progress(log.view, number) == f"generation {number}: requests 1/3, {waits}"
    for node in ("n2", "n3"):
        log.apply("csr", number, node, f"csr-{node}".encode())
    assert generation_progress(log.view, number) == f"generation {number}: requests 3/3"
    log.mint()
    log.trust("n1")
    assert generation_progress(log.view, number) == f"generation {number}: minted, trusted 1/3, {waits}"
    log.trust("n2", "n3")
    log.apply("switch", number) if log.pending().phase == "trust" else None
    log.switch("n1")
    assert generation_progress(log.view, number) == f"generation {number}: minted, switched 1/3, {waits}"
    log.switch("n2", "n3")
    log.apply("retire", number)
    assert generation_progress(log.view, number) == f"generation {number}: in force"
