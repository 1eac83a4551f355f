"""Generates docs/reference/metrics.md from the names, help texts and labels in the source.

A scrape would not do, because it shows no labels for a metric that has no samples.
"""

import ast
from collections.abc import Iterator

from tests.support.checkout import ROOT

PAGE = ROOT / "docs" / "reference" / "metrics.md"
CORE = [ROOT / "raftcluster" / "server" / "metrics.py", ROOT / "raftcluster" / "node" / "replication.py"]
MAIL = ROOT / "raftcluster" / "mail"
CONSTRUCTORS = ("_metric", "Metric", "Histogram")
TEMPLATE = """# Metrics

This page lists what a node [serves to Prometheus](../cluster/monitoring.md#prometheus-and-grafana).

<!-- `./run docs` generates this page. -->

Each name has the prefix `raftcluster_`, and each metric has the labels `cluster` and `node`. The node also serves the
usual `process_` metrics. The [collector for your own registry](../cluster/monitoring.md#prometheus-and-grafana)
leaves those out, and adds `collector_up`, whose only label is `source`.

| metric | value | further labels |
|---|---|---|
{core}

## Mail

A cluster without mail lacks these metrics, but can use the same alert rules and dashboard. A *check* is one request to
greylist a mail. The action `none` counts the [requests without a verdict](../cluster/monitoring.md#failed-checks).

| metric | value | further labels |
|---|---|---|
{mail}

## Access

| address | content | needs |
|---|---|---|
| `/live`, `/ready` | the probes | nothing |
| `/metrics` | metrics in Prometheus' text format | a page token, a metrics token or a member's certificate |
| `/overview`, `/report/1d`, `/report/7d` | the data of the status page | a page token or a member's certificate |
| `/desk/...` (POST) | the [help desk](../mail/help-desk.md) | a token made with `--desk` |

A program sends its [token](../background/security.md#the-status-page-needs-a-token) in the header
`Authorization: Bearer TOKEN` or `X-Raftcluster-Token: TOKEN`.

A program on a member's host can present that member's certificate instead of a token. The files are `node.pem` and
`node.key`, in the folder `certificates/GENERATION/` of the data directory. They change with each
[renewal](../cluster/members.md#certificates). Never copy them to another host, because anyone who has the key can act
as that member.
"""


def page() -> str:
    """Return the text of docs/reference/metrics.md."""
    core = [row for file in CORE for row in _rows(file.read_text())]
    mail = [row for file in MAIL.glob("*/extension.py") for row in _rows(file.read_text())]
    return TEMPLATE.format(core="\n".join(sorted(core)), mail="\n".join(sorted(mail)))


def _rows(source: str) -> Iterator[str]:
    """Yield a table row for each metric that the source defines with a literal name and help text."""
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Call(func, [ast.Constant(str(name)), ast.Constant(str(text)), _, *rest]) if (
                ast.unparse(func) in CONSTRUCTORS
            ):
                if ast.unparse(func) == "Histogram":
                    yield f"| `{name}` | {text} A histogram. | |"
                else:
                    labels = [each for part in rest for each in ast.walk(part) if isinstance(each, ast.Constant)]
                    yield f"| `{name}` | {text} | {', '.join(f'`{each.value!s}`' for each in labels)} |"
