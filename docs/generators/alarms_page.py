"""The generator of docs/reference/alarms.md, which it makes from the catalogue of alarms."""

from inspect import cleandoc

from raftcluster.node.alarms.catalogue import TOPICS, AlarmKind
from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "alarms.md"
HEADER = """# List of alarms

This page says what each alarm means, and what to do about it. Look an alarm up by its code, which is the first word of
its title in `raftcluster status`. [Monitoring](../cluster/monitoring.md#alarms) shows how to have alarms sent to you.

An alarm is a warning, unless its entry says **critical**: then a node cannot decide together with the cluster, or nodes
decide by different data. Unless its entry says otherwise, an alarm begins when its cause has lasted for 2 s, and ends
by itself when the cause is gone. Its text names the hosts, files or errors concerned.

<!-- `./run docs` generates this page. -->
"""
FOOTER = """## Other codes

An [extension](../python/extensions.md) of your program can raise alarms with codes of its own.

If a step of managing members or certificates fails, the node raises an alarm with the
[code of that error](exit-codes.md), or with `os-error`. It repeats the step until you have fixed the cause.
"""


def page() -> str:
    """Return the text of docs/reference/alarms.md."""
    parts = [HEADER]
    for topic, kinds in TOPICS.items():
        parts += [f"## {topic}\n", *map(_entry, kinds)]
    return "\n".join([*parts, FOOTER])


def _entry(kind: AlarmKind) -> str:
    level = "**Critical.** " if kind.level == "critical" else ""
    paragraphs = [f"### `{kind.code}`", level + cleandoc(kind.meaning), cleandoc(kind.remedy)]
    notes = ["The alarm makes `/ready` fail."] if kind.unready else []
    if kind.ends:
        notes.append(f"{'It' if notes else 'The alarm'} ends {cleandoc(kind.ends)}.")
    if notes:
        paragraphs.append(" ".join(notes))
    return "\n\n".join(paragraphs) + "\n"
