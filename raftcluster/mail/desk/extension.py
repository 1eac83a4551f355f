"""The help desk as an extension of the node: adds its view and its routes to the web server."""

__lazy_modules__ = ["raftcluster.mail.desk.desk", "raftcluster.mail.page_parts"]

from collections.abc import Mapping
from functools import partial

from raftcluster.extension import Extension, NodeContext, PagePart, Route, StreamService
from raftcluster.mail.desk.desk import Desk
from raftcluster.mail.desk.log_search import LogSearch
from raftcluster.mail.desk.recent import DESK_REQUESTS, STREAM, RecentMail
from raftcluster.mail.greylist.extension import GreylistExtension
from raftcluster.mail.maillog.extension import MailLogExtension
from raftcluster.mail.page_parts import read_page_part
from raftcluster.mail.quarantine.extension import QuarantineExtension


class DeskExtension(Extension):
    """Lets the holders of a help desk token search the greylist and the quarantine."""

    name = "desk"

    def __init__(self, greylist: GreylistExtension, quarantine: QuarantineExtension, maillog: MailLogExtension) -> None:
        self._maillog = maillog
        self._greylist = greylist
        self._quarantine = quarantine

    def open(self, context: NodeContext) -> None:
        self._node = context.node
        self._recent = RecentMail(context, LogSearch(self._maillog.backend, self._greylist.greylist))

    def streams(self) -> Mapping[str, StreamService]:
        return {STREAM: StreamService(self._recent.serve, DESK_REQUESTS)}

    def page_part(self) -> PagePart:
        return read_page_part("raftcluster.mail.desk", "view.html", "script.js", "style.css")

    def routes(self) -> Mapping[str, Route]:
        desk = Desk(self._greylist, self._quarantine, self._node.status, self._recent)
        return {
            f"/desk/{name}": Route("application/json", partial(desk.answer, name), scopes=("desk",), method="POST")
            for name in desk.calls
        }
