"""The commands that the README and the manual print. The run fails if one that it needs is no longer there."""

import re

from tests.support.checkout import ROOT

PROMPTED = re.compile(r"^ *\w+[#$] (.+)$", re.MULTILINE)
BLOCK = re.compile(r"^ *```\w*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


class Section:
    """The text between a heading and the next one of any level."""

    def __init__(self, page: str, heading: str) -> None:
        self._page = page
        self._heading = heading

    def __str__(self) -> str:
        return f'"{self._heading}" in {self._page}'

    @property
    def text(self) -> str:
        pattern = rf"^#+ {re.escape(self._heading)}\n(.*?)(?=^#+ |\Z)"
        found = re.search(pattern, (ROOT / self._page).read_text(), re.MULTILINE | re.DOTALL)
        assert found, f"there is no section {self}"
        return found[1]

    def block(self, containing: str) -> list[str]:
        """Return the commands of the first code block that contains these words."""
        blocks = [block for block in BLOCK.findall(self.text) if containing in block]
        assert blocks, f"{self} has no code block with `{containing}`"
        return _commands(blocks[0])

    def command(self, containing: str) -> str:
        """Return the first command that contains these words, from a code block or else from the prose."""
        commands = [command for block in BLOCK.findall(self.text) for command in _commands(block)]
        commands += re.findall(r"`([^`]+)`", BLOCK.sub("", self.text))
        matching = [command for command in commands if containing in command]
        assert matching, f"{self} has no command with `{containing}`"
        return matching[0]


def _commands(block: str) -> list[str]:
    """In a block with prompts, the other lines are output."""
    return PROMPTED.findall(block) or block.splitlines()


README_POSTFIX = Section("README.md", "With Postfix")
DISTRIBUTIONS = Section("docs/cluster/install.md", "Distributions")
PACKAGE = Section("docs/cluster/install.md", "Debian package")
PIP = Section("docs/cluster/install.md", "pip")
BY_HAND = Section("docs/cluster/forming.md", "By hand")
OVER_SSH = Section("docs/cluster/forming.md", "Over SSH")
LOGIN = Section("docs/cluster/forming.md", "How the command logs in")
ADD_OVER_SSH = Section("docs/cluster/forming.md", "Add a host later")
ARTEFACT = Section("docs/cluster/forming.md", "Without a package index")
ADD = Section("docs/cluster/members.md", "Add a host")
REMOVE = Section("docs/cluster/members.md", "Remove a host")
CLEAR = Section("docs/cluster/members.md", "Clear a host")
DESTROY = Section("docs/cluster/members.md", "Destroy a cluster")
CONNECT_POSTFIX = Section("docs/mail/quickstart.md", "3. Connect Postfix")
FIRST_MAIL = Section("docs/mail/quickstart.md", "4. See the first deferred mail")
RETRY = Section("docs/mail/quickstart.md", "6. See a mail deferred at mx1 and accepted at mx2")
UNDO = Section("docs/mail/quickstart.md", "8. Undo everything")


def debian_packages() -> str:
    """Return the packages that the manual tells you to install first."""
    (packages,) = re.findall(r"^\| Debian .*`(.+)` \|$", DISTRIBUTIONS.text, re.MULTILINE)
    return packages
