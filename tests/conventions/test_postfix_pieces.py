"""Each Postfix configuration snippet in the manual is tested against a real Postfix."""

import pytest

from tests.e2e.mail_hosts.sites.pieces import Piece, all_pieces, pieces_in
from tests.e2e.mail_hosts.sites.recipes import CONNECTING, QUARANTINE, RECIPES
from tests.support.checkout import ROOT

CONTAINERS = "docs/cluster/containers.md"
JUDGED_ELSEWHERE = {
    Piece(
        CONNECTING, "unix:private/"
    ): "test_policy_line.py::test_smtpd_connects_to_a_policy_socket_inside_the_queue_directory",
    Piece(CONNECTING, "-o raftcluster_greylisting="): (
        "mail_hosts/test_generated_sites.py::test_postfix_setup_does_not_break_a_random_configuration"
    ),
    Piece(
        QUARANTINE, "options=no_header_body_checks"
    ): "test_quarantine_lines.py::test_mail_released_to_an_alias_is_delivered_despite_a_content_filter",
    Piece(
        QUARANTINE, "options = no_address_mappings"
    ): "test_quarantine_lines.py::test_mail_released_to_an_alias_is_delivered_despite_a_content_filter",
    Piece(CONTAINERS, "inet:127.0.0.1:10041"): "containers/test_compose.py::test_upgrade_from_the_last_release",
    Piece(CONTAINERS, "inet:node3"): "containers/test_compose.py::test_upgrade_from_the_last_release",
    Piece(
        "examples/containers/README.md", "inet:raftcluster-policy"
    ): "containers/test_kubernetes.py::test_no_mail_passes_unchecked",
}
"""Each of these pieces is mapped to the beginning of its test's name in tests/e2e."""


@pytest.mark.slow
def test_every_documented_postfix_snippet_has_a_test() -> None:
    judged = list(JUDGED_ELSEWHERE)
    for recipe in RECIPES.values():
        judged += filter(None, [*recipe.pieces, recipe.undo])
    left = all_pieces() - {(piece.page, piece.text) for piece in judged}
    for page, text in sorted(left):
        is_quoted = any(piece.page == page and text in piece.text.split() for piece in judged)
        assert is_quoted, f"add a recipe to tests/e2e/mail_hosts/sites/recipes.py for this piece of {page}:\n{text}"


def test_postfix_snippets_refer_to_existing_tests() -> None:
    for test in JUDGED_ELSEWHERE.values():
        path, name = test.split("::")
        assert f"def {name}" in (ROOT / "tests/e2e" / path).read_text()


@pytest.mark.parametrize(
    "code",
    ["mynetworks = 0.0.0.0/0", "postconf -e soft_bounce=yes", "permit_mynetworks, reject", "25 inet n - n - - smtpd"],
)
def test_postfix_snippets_are_found_inline_and_in_code_blocks(code: str) -> None:
    assert pieces_in(f"Write `{code}` into `main.cf`, or:\n\n    ```\n    {code}\n    ```\n") == [code, f"{code}\n"]
