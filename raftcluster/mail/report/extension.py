"""The node extension that adds the mail report to the status page."""

__lazy_modules__ = [
    "raftcluster.internal.concurrency.reading",
    "raftcluster.mail.page_parts",
    "raftcluster.mail.report.process",
]

import time
from collections.abc import Mapping
from functools import partial
from typing import Final

from raftcluster.extension import Extension, NodeContext, PagePart, Route
from raftcluster.internal.concurrency.reading import Reading
from raftcluster.mail.maillog.extension import MailLogExtension
from raftcluster.mail.page_parts import read_page_part
from raftcluster.mail.report.process import make_report

WEB_REPORT_SECONDS: Final = 300.0
"""How long the web server caches a report, which bounds the load that its readers cause."""


PERIOD_DAYS: Final = (1, 7)
"""The periods, in days, for which the status page offers a report."""


class ReportExtension(Extension):
    """Builds reports from the mail logs of all members."""

    name = "report"

    def __init__(self, maillog: MailLogExtension) -> None:
        self._maillog = maillog

    def open(self, context: NodeContext) -> None:
        self._closing = context.closing

    def article(self, since: float) -> str:
        """Return the report as an HTML `article`. See `Node.report_article`."""
        return make_report(self._maillog.cluster_logs.sources(), since, self._closing)

    def page_part(self) -> PagePart:
        return read_page_part("raftcluster.mail.report", "cards.html", "script.js", "style.css")

    def routes(self) -> Mapping[str, Route]:
        return {f"/report/{days}d": self._route(days) for days in PERIOD_DAYS}

    def _route(self, days: int) -> Route:
        reading = Reading(partial(self._article_of_last, days), WEB_REPORT_SECONDS)
        return Route("text/html", reading.get, scopes=("page",))

    def _article_of_last(self, days: int) -> str:
        return self.article(time.time() - days * 86_400)
