"""The generator of docs/reference/settings.md, which it makes from the code.

Run `python -m docs.generators.settings_page --write` after a change to a setting, a limit or a refusal.
"""

from __future__ import annotations

import ast
import inspect
import sys
from typing import get_args, get_type_hints

from raftcluster.config import blobs, machine, rules, schema
from raftcluster.config import limits as config_limits
from raftcluster.errors import Rejected
from raftcluster.internal import limits
from raftcluster.mail.greylist.machine.settings import Settings
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "settings.md"
HEADER = """# Settings

Generated from the code by `python -m docs.generators.settings_page --write`. Commands: [cli.md](cli.md).

## Greylist

Set with `raftcluster greylist settings NAME=VALUE`, or `node.greylist.configure`. Times are seconds, or have units: \
`30s`, `5m`, `1h30m`, `2d`, `5w`.

| setting | values | default | meaning |
|---|---|---|---|
"""
KEYS = """
## Configuration keys

An embedding product registers its settings with their types; `raftcluster config schema` shows them. \
Greylist settings are not among these keys.

| key | scope | set with |
|---|---|---|
| `a/b` | the whole cluster | `raftcluster config set` |
| `nodes/NAME/a/b` | overrides `a/b` on the node NAME | `raftcluster config set --node NAME` |
| `local/a/b` | this node only, such as its [mail log](../mail/mail-log.md#mail-log); \
never replicated or backed up | `raftcluster config set --local` |

## Limits

| limit | applies to |
|---|---|
"""
ERRORS = """
## Errors

Classes in `raftcluster.config.rules`, all kinds of `Rejected` (exit code 4); `code` is in the output of `--json`.

| code | class | meaning |
|---|---|---|
"""
LIMITS = [
    (rules.CONFIG_KEY_BYTES, "characters in a key"),
    (config_limits.CONFIG_VALUE_BYTES, "bytes in a value, packed as msgpack"),
    (config_limits.CONFIG_VALUE_ITEMS, "items in a value, nested ones included"),
    (limits.NESTING, "levels of nesting in a command, its own few included"),
    (config_limits.TRANSACTION_KEYS, "keys in one transaction"),
    (config_limits.TRANSACTION_BYTES, "bytes in all values of a transaction"),
    (config_limits.TRANSACTION_ITEMS, "items in all values of a transaction"),
    (schema.SCHEMA_STEPS, "steps to validate a transaction against its schemas"),
    (blobs.CONFIG_UPLOAD_BYTES, "bytes of large values under way; abandoned ones count for ten minutes"),
    (limits.HISTORY_REVISIONS, "versions kept of each key"),
    (machine.HISTORY_BYTES, "bytes of versions kept of each key; the newest version is always kept"),
    (machine.CONFIG_CHANGES, "changes kept in the log of all keys"),
]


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
    types, defaults = get_type_hints(Settings), Settings().values()
    settings = [
        f"| `{name}` | {_values(types[name])} | `{_shown(defaults[name])}` | {meaning} |"
        for name, meaning in meanings().items()
    ]
    bounds = [f"| {limit:,} | {meaning} |" for limit, meaning in LIMITS]
    kinds = [each for each in vars(rules).values() if isinstance(each, type) and issubclass(each, Rejected)]
    errors = [f"| `{each.code}` | `{each.__name__}` | {each.__doc__} |" for each in kinds if each is not Rejected]
    parts = [HEADER, *_lines(settings), KEYS, *_lines(bounds), ERRORS, *_lines(errors)]
    return "".join(parts)


def _lines(rows: list[str]) -> list[str]:
    return [f"{row}\n" for row in rows]


def _values(kind: type) -> str:
    """The values that a setting takes."""
    if choices := get_args(kind):
        return ", ".join(f"`{each}`" for each in choices)
    return {bool: "`true`, `false`", str: "text"}.get(kind, "number")


def _shown(value: object) -> str:
    """A value as it is given to the command."""
    return str(value).lower() if isinstance(value, bool) else str(value)


if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        PAGE.write_text(page())
    else:
        sys.exit("usage: python -m docs.generators.settings_page --write")
