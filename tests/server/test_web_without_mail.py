"""The web server of a cluster without mail, and what a program's own extension adds to it."""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from raftcluster import Service
from raftcluster.cli.main import main
from raftcluster.errors import Refusal, Rejected
from tests.support.children import Child
from tests.support.helpers import eventually
from tests.support.visits import SCRIPT, Visits, founded_without_mail
from tests.support.web_client import WebClient

pytestmark = pytest.mark.usefixtures("real_nodes")

PAGE_FILES = ("/", "/page.css", "/page.js", "/parts.js", "/elements.js")
MAIL_WORDS = re.compile(r"mail|desk|greylist|postfix|quarantine|sender|checks|deferral", re.IGNORECASE)
PROGRAM = """
import sys
from raftcluster import Service

with Service(sys.argv[1], web="127.0.0.1:0", ready_seconds=60):
    print("serving", flush=True)
    sys.stdin.readline()
    print([name for name in sys.modules if name.split(".")[:2] == ["raftcluster", "mail"]], flush=True)
"""


@pytest.fixture
def visits() -> Visits:
    return Visits()


@pytest.fixture
def web(tmp_path: Path, visits: Visits) -> Iterator[WebClient]:
    with Service(founded_without_mail(tmp_path), web="127.0.0.1:0", ready_seconds=60, extensions=[visits]):
        yield WebClient(tmp_path)


@pytest.mark.slow
def test_web_server_imports_no_mail_modules(tmp_path: Path) -> None:
    path = founded_without_mail(tmp_path / "data")
    program = Child("program", [sys.executable, "-c", PROGRAM, str(path)], tmp_path / "log", pipes=True)
    try:
        assert program.line(60) == "serving"
        web = WebClient(path)
        assert web.get("/live") == (200, "live\n")
        eventually(lambda: web.get("/ready") == (200, "ready\n"))
        eventually(lambda: web.metric("raftcluster_is_leader", node="app1") == 1)
        assert [member["name"] for member in web.overview()["members"]] == ["app1"]
        assert {web.get(each)[0] for each in PAGE_FILES} == {200}
        program.tell("done")
        assert program.line(60) == "[]"
    finally:
        program.kill()


@pytest.mark.slow
def test_pages_and_metrics_do_not_mention_mail(web: WebClient) -> None:
    for path in (*PAGE_FILES, "/metrics"):
        status, text = web.get(path, web.token)
        assert status == 200
        assert MAIL_WORDS.findall(text) == []
    assert {web.get(path, web.token)[0] for path in ("/desk.js", "/greylist.js", "/report/1d")} == {404}


def test_help_desk_tokens_are_not_issued_when_mail_is_disabled(web: WebClient, tmp_path: Path) -> None:
    with pytest.raises(Refusal, match="cluster shop was created without mail, so it has no help desk"):
        web.control.web_token(desk="ann")
    result = CliRunner().invoke(main, ["-C", str(tmp_path), "web", "token", "--desk", "ann"])
    assert result.exit_code == Rejected.exit_code
    assert "created with mail" in result.stderr
    assert result.stdout == ""


def test_extension_adds_a_page_section_and_a_metric(web: WebClient) -> None:
    page = web.get("/")[1]
    assert "<h2>Visits for $1</h2>" in page
    assert 'src="visits.js"' in page
    assert 'href="visits.css"' in page
    assert web.get("/visits.js") == (200, SCRIPT)
    assert "raftcluster_visits_total" in web.get("/metrics", web.token)[1]


def test_public_route_treats_an_invalid_token_as_anonymous(web: WebClient, visits: Visits) -> None:
    for token in ("", web.token, "desk-616e6e.never.0", "desk-no.hex"):
        assert web.get("/visits/add", token, "POST", "one") == (200, "added")
    assert visits.posted == [("", b"one")] * 4


def test_extension_cannot_override_a_built_in_static_file(tmp_path: Path, visits: Visits) -> None:
    visits.name = "page"
    service = Service(founded_without_mail(tmp_path), web="127.0.0.1:0", extensions=[visits])
    with pytest.raises(Rejected, match=r"serves /page\.css, which already exists"), service:
        pass
