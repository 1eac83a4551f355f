"""The generator of docs/reference/events.md, which it makes from the catalogue of events."""

from tests.support.checkout import ROOT
from tests.support.program import EVENT_KINDS

PAGE = ROOT / "docs" / "reference" / "events.md"
HEADER = """# Events

An *event* is a record of something that has happened to a node or to its cluster. For example, this command shows each
time that a host has joined:

```sh
raftcluster events --event member-joined
```

[Monitoring](../cluster/monitoring.md#events) says where events are recorded. In the systemd journal, select an event by
its name in the field `RAFTCLUSTER_EVENT`. Its `MESSAGE_ID` there is the `id` that `--json` prints, without the dashes.

<!-- `./run docs` generates this page. -->

| event | severity | meaning | fields |
|---|---|---|---|
"""


def page() -> str:
    """Return the text of docs/reference/events.md."""
    rows = [
        f"| `{each.name}` | {each.severity} | {each.meaning} | {', '.join(f'`{name}`' for name in each.fields)} |\n"
        for each in EVENT_KINDS.values()
    ]
    return HEADER + "".join(rows)
