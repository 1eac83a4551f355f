"""The generator of docs/reference/settings.md, which it makes from the code."""

import ast
import inspect
import textwrap

from raftcluster.mail.greylist.machine.settings import UNLISTED, Settings
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "settings.md"
WIDTH = 120
HEADER = """# Settings

This page lists the settings of the [greylist](../mail/greylisting.md). The reference of the commands has
[the options of a node](../../cli/serve.py "reference/cli.md#serve"), and
[the settings of the quarantine](../../cli/quarantine_upkeep.py "reference/cli.md#quarantine-settings").

<!-- `./run docs` generates this page. -->

## Greylist

This command makes new senders wait for five minutes, on all hosts. In Python, call `greylist.configure`.

```sh
raftcluster greylist settings delay=5m
```

A time is a number of seconds, or has units, as in `30s`, `5m`, `1h30m`, `2d` and `5w`. `NAME=null` restores the
default, and `NAME=` sets an empty string. For `true` and `false`, you can also write `on` and `off`.
"""


def meanings(kind: type = Settings) -> dict[str, str]:
    """What the source says below each field of a class, by default the greylist's settings, in order."""
    (definition,) = ast.parse(inspect.getsource(kind)).body
    assert isinstance(definition, ast.ClassDef)
    found: dict[str, str] = {}
    field = None
    for node in definition.body:
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            field = node.target.id
            found[field] = ""
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant) and field is not None:
            found[field] = " ".join(str(node.value.value).split())
    return found


def page() -> str:
    """The text of docs/reference/settings.md."""
    defaults = Settings().values()
    settings = [
        f"\n### `{name}`\n\n{textwrap.fill(meaning, WIDTH, break_on_hyphens=False)}\n\n"
        f"Default: {_shown(defaults[name])}"
        for name, meaning in meanings().items()
        if name not in UNLISTED
    ]
    return HEADER + "".join(f"{setting}\n" for setting in settings)


def _shown(value: object) -> str:
    """A value as it is given to the command, in Markdown."""
    text = str(value).lower() if isinstance(value, bool) else str(value)
    return f"`{text}`" if text else "empty"
