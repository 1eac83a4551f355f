"""The generator of docs/demo.svg, the terminal picture in the manual, which it makes from the output of the demo.

Run it as `python -m docs.generators.demo_picture --write`.
"""

import os
import pty
import re
import subprocess
import sys
from io import StringIO

from rich.console import Console
from rich.terminal_theme import MONOKAI
from rich.text import Text

from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "demo.svg"
WIDTH = 90


def output(*command: str) -> str:
    """The output of a command that runs on a terminal, colours included."""
    ours, theirs = pty.openpty()
    with subprocess.Popen(command, cwd=ROOT, stdout=theirs, stderr=theirs, stdin=subprocess.DEVNULL) as process:
        os.close(theirs)
        parts = []
        try:
            while part := os.read(ours, 65_536):
                parts.append(part)
        except OSError:  # EIO: the command has closed its terminal
            pass
        finally:
            os.close(ours)
    if process.returncode:
        sys.exit(f"{' '.join(command)} has failed: exit code {process.returncode}")
    return b"".join(parts).decode().replace("\r\n", "\n")


def picture(text: str, title: str) -> str:
    """A terminal window that shows `text`, as SVG. Its own background keeps it legible on light and dark pages."""
    console = Console(record=True, width=WIDTH, file=StringIO(), force_terminal=True)
    console.print(Text.from_ansi(text.strip()))
    drawn = console.export_svg(title=title, theme=MONOKAI, unique_id="demo")
    return re.sub(
        r"@font-face \{.*?\}\s*", "", drawn, flags=re.DOTALL
    )  # fonts that a viewer would fetch from elsewhere


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(picture(output(sys.executable, "examples/demo.py"), "./run demo"))
    else:
        sys.exit("usage: python -m docs.generators.demo_picture --write")
