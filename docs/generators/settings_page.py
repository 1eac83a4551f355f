"""The generator of docs/reference/settings.md, which it makes from the code."""

from __future__ import annotations

import ast
import inspect
import textwrap

from raftcluster.config import rules
from raftcluster.errors import Rejected
from raftcluster.mail.greylist.machine.settings import UNLISTED, Settings
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "settings.md"
WIDTH = 120
HEADER = """# Settings

This page lists the settings of the greylist, and the keys and errors of the cluster's configuration. For
example, this command makes new senders wait for five minutes, on all hosts:

```sh
raftcluster greylist settings delay=5m
```

The options of a node are under [`serve`](../../cli/serve.py "reference/cli.md#serve").
The settings of the quarantine are under
[`quarantine settings`](../../cli/quarantine_upkeep.py "reference/cli.md#quarantine-settings").

<!-- `./run docs` generates this page. -->

## Greylist

Change a setting with `raftcluster greylist settings NAME=VALUE`, or in Python with `node.greylist.configure`. A time is
a number of seconds, or has units, as in `30s`, `5m`, `1h30m`, `2d` and `5w`. `NAME=null` restores the default, and
`NAME=` sets an empty string. For `true` and `false`, you can also write `on` and `off`.

A *triplet* is the client's network, the sender and the recipient of a mail.
"""
KEYS = """
## Configuration keys

The [configuration](../python/configuration.md) is a store of keys and values, apart from the settings of the greylist.
The beginning of a key decides where it applies:

| key | scope | set with |
|---|---|---|
| `a/b` | the whole cluster | `raftcluster config set` |
| `nodes/NAME/a/b` | overrides `a/b` on the node NAME | `raftcluster config set --node NAME` |
| `local/a/b` | this node only | `raftcluster config set --local` |

Keys below `local/` are neither replicated nor backed up. Keys, values, transactions and the history have
[limits](limits.md#configuration).
"""
ERRORS = """
## Errors

The configuration raises these errors, which are subclasses of `Rejected` in `raftcluster.config.rules`. On the command
line, each has the exit code 4, and `--json` shows its code.

| code | class | meaning |
|---|---|---|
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
    kinds = [each for each in vars(rules).values() if isinstance(each, type) and issubclass(each, Rejected)]
    errors = [f"| `{each.code}` | `{each.__name__}` | {each.__doc__} |" for each in kinds if each is not Rejected]
    parts = [HEADER, *_lines(settings), KEYS, ERRORS, *_lines(errors)]
    return "".join(parts)


def _lines(rows: list[str]) -> list[str]:
    return [f"{row}\n" for row in rows]


def _shown(value: object) -> str:
    """A value as it is given to the command, in Markdown."""
    text = str(value).lower() if isinstance(value, bool) else str(value)
    return f"`{text}`" if text else "empty"
