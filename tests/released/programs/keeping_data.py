"""The released examples and programs of the manual that keep data from one run to the next."""

import ast
import re
import secrets
import smtplib
import socket
import textwrap
import uuid
from contextlib import suppress
from functools import partial
from pathlib import Path

import httpx

from tests.released.programs.pauses import SECONDS, Computer, Program
from tests.support.children import Child
from tests.support.helpers import eventually

INIT = "raftcluster -C data init --name demo --node mx1 --listen 127.0.0.1:9777 --no-firewall"
LIMITS = 'class Limits(Replicated, name="limits"):'


def example(name: str, released: Path) -> dict[str, str]:
    return {name: (released / "examples" / name).read_text()}


def guide_blocks(released: Path) -> set[str]:
    """Return the blocks of Python in a release's guides for programmers."""
    guides = "".join(page.read_text() for page in released.glob("docs/python/*.md"))
    return set(re.findall(r"^```python\n(.*?)^```", guides, re.MULTILINE | re.DOTALL))


def docstring_blocks(module: Path) -> set[str]:
    """Return the indented blocks in the docstrings of a module's classes, which the manual's reference prints."""
    classes = [each for each in ast.parse(module.read_text()).body if isinstance(each, ast.ClassDef)]
    docstrings = "".join(f"{ast.get_docstring(each)}\n" for each in classes)
    return set(map(textwrap.dedent, re.findall(r"^(?: {4}.*\n+)+", docstrings, re.MULTILINE)))


def only_block(sources: set[str], part: str) -> str:
    found = [source for source in sources if part in source]
    assert len(found) == 1, f"{len(found)} blocks of the manual contain `{part}`, but exactly one must"
    return found[0]


def blocks(released: Path, *parts: str) -> str:
    """Return, for each of `parts` in turn, the one block of Python in a release's guides that contains it."""
    sources = guide_blocks(released)
    return "".join(only_block(sources, part) for part in parts)


def make_secret(computer: Computer) -> None:
    file = computer.folder / "secret"
    file.touch(mode=0o600)
    file.write_text(secrets.token_hex(32))


def connect(server: Child, port: int) -> socket.socket:
    """Return a connection to the server as soon as it listens."""

    def attempt() -> socket.socket | None:
        assert server.alive()
        with suppress(ConnectionRefusedError):
            return socket.create_connection(("127.0.0.1", port), timeout=SECONDS)
        return None

    return eventually(attempt, SECONDS, f"{server.name} listens")


def run_main(computer: Computer) -> list[str]:
    return computer.run("python main.py")


WITH_OBJECTS = """
import raftcluster

if raftcluster.existing_node("data") is None:
    raftcluster.init("data", cluster="demo", node="host1", listen="127.0.0.1:9777", mail=False)
with raftcluster.Node.open("data", machines=[Limits(), Users(), Blocked(), Scans()]) as node:
    print(Limits(node).take("anna", 10), list(Users(node)), list(Blocked(node)))
    while delivery := Scans(node).take():
        print(delivery.item)
        Scans(node).acknowledge(delivery.id)
"""
"""This opens the `node` that the manual's fragments need, and prints what their last run has left."""


def objects(released: Path) -> dict[str, str]:
    classes = blocks(released, LIMITS, "class Users(", "class Blocked(", "class Scans(")
    calls = blocks(released, "users = Users(node)", '"guest", User(', "= Blocked(node)", "= Scans(node)")
    return {"main.py": classes + WITH_OBJECTS + textwrap.indent(calls, "    ")}


WITH_MESSAGES = """
import raftcluster
from raftcluster.objects import RateExceeded

if raftcluster.existing_node("data") is None:
    raftcluster.init("data", cluster="demo", node="host1", listen="127.0.0.1:9777", mail=False)
with raftcluster.Node.open("data", machines=[Messages()]) as node:
    messages = Messages(node)
    try:
        for _ in range(6):
            messages.send("anna")
    except RateExceeded:
        print("refused")
    print(messages.used("anna", 60), messages.used("anna", 3600))
"""
"""The manual has only the class, so this sends one message too many, and prints what each limit has counted."""


def two_limits(released: Path) -> dict[str, str]:
    imports = "from raftcluster.objects import RateLimit, command\n"
    sources = docstring_blocks(released / "raftcluster/objects/rate_limit.py")
    return {"main.py": imports + only_block(sources, "class Messages(") + WITH_MESSAGES}


def product(released: Path) -> dict[str, str]:
    """Return the block that creates the product's node, and the block that opens that node."""
    creation = blocks(released, "PRODUCT = ")
    constants, _, _ = creation.partition("raftcluster.init(")
    return {"create.py": creation, "main.py": constants + blocks(released, "member.role)")}


def use_product(computer: Computer) -> list[str]:
    if computer.is_new:
        computer.run("python create.py")
    return run_main(computer)


def watchdog(released: Path) -> dict[str, str]:
    return {
        **example("watchdog.py", released),
        "create.py": CREATE_JOBS,
        "main.py": OVERDUE + blocks(released, "# The job's process."),
    }


CREATE_JOBS = """
import raftcluster

raftcluster.init("/var/lib/jobs", cluster="jobs", node="app1.example.org", listen=("0.0.0.0", 9777), mail=False)
"""
"""The manual's program needs an existing data directory."""

OVERDUE = """
import raftcluster
from watchdog import Jobs, Watchdog

with raftcluster.Node.open("/var/lib/jobs", extensions=[Watchdog]) as node:
    print(list(Jobs(node).overdue()))
"""
"""The manual's program prints nothing, so this prints the jobs that have become late since its last run."""


def add_to_group(computer: Computer) -> list[str]:
    if computer.is_new:
        computer.run(INIT)
    return computer.run(f"python groups.py data add staff day{computer.seconds_ahead // 86_400}")


def send_to_two_recipients(computer: Computer) -> list[str]:
    if computer.is_new:
        computer.run(INIT)
    server = computer.start("python recipient_limit.py data serve --workers 1")
    printed = []
    with connect(server, computer.ports["10031"]) as connection, connection.makefile() as answers:
        if computer.is_new:
            computer.run("python recipient_limit.py data set-limit anna 1")
        for _ in range(2):
            connection.sendall(b"protocol_state=RCPT\nsasl_username=anna\n\n")
            printed.append(answers.readline().strip())
            answers.readline()
    return printed


def offer_mail(computer: Computer) -> list[str]:
    if computer.is_new:
        computer.run(INIT)
    computer.start("raftcluster -C data serve --policy inet:127.0.0.1:10031 --workers workers.sock").line(SECONDS)
    computer.run("raftcluster -C data config set smtpd/largest 1000")
    computer.start("python smtpd.py workers.sock 127.0.0.1:10025 maildir").line(SECONDS)
    with smtplib.SMTP("127.0.0.1", computer.ports["10025"], "client.test", timeout=SECONDS) as smtp:
        smtp.ehlo()
        smtp.mail("a@example.net")
        code, _ = smtp.rcpt("box@example.test")
    return [str(code)]


def order_from_closed_warehouse(computer: Computer) -> list[str]:
    """Order an article that cannot be shipped, and return the number of open orders."""
    if computer.is_new:
        make_secret(computer)
    options = "--peers web1=127.0.0.1:9771 --port 8001 --warehouse http://127.0.0.1:9000 --retry 600 --takeover 600"
    port = computer.ports["8001"]
    connect(computer.start(f"python web_service.py web1 {options}"), port).close()
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=SECONDS, trust_env=False) as shop:
        shop.post("/orders", json={"id": str(uuid.uuid4()), "article": "tea"}).raise_for_status()
        return [shop.get("/orders/count").text]


_LEFT_BY_OBJECTS = ["90 ['anna'] ['192.0.2.2']", "urgent.pdf", "nightly.pdf", "broken.pdf"]
_ONE_OF_TWO = ["action=DUNNO", "action=450 4.7.1 Too many recipients in the last hour, try again later"]

PROGRAMS = {
    "objects": Program(objects, run_main, [["90 [] []"]] + [_LEFT_BY_OBJECTS] * 3),
    "two-limits": Program(two_limits, run_main, [["refused", "5 5"]] * 4),
    "product": Program(product, use_product, [["app1.example.org voter"]] * 4),
    "watchdog": Program(watchdog, use_product, [["[]"]] + [["['backup']"]] * 3),
    "groups": Program(
        partial(example, "groups.py"), add_to_group, [["day0"], ["day0"], ["day0", "day7"], ["day0", "day372", "day7"]]
    ),
    "recipient-limit": Program(partial(example, "recipient_limit.py"), send_to_two_recipients, [_ONE_OF_TWO] * 4),
    "smtpd": Program(partial(example, "smtpd.py"), offer_mail, [["450"], ["250"], ["250"], ["450"]]),
    "web-service": Program(
        partial(example, "web_service.py"), order_from_closed_warehouse, [["1"], ["2"], ["3"], ["4"]]
    ),
}
