"""A node whose checks stay in flight for as long as a test needs."""

import threading

from tests.support.builders import log_verdicts_to
from tests.support.local_node import LocalNode
from tests.support.parts import backend_of


class HeldNode(LocalNode):
    """A node whose cluster answers no check until `resume`."""

    def __init__(self):
        super().__init__()
        self.greylist.configure({"on_unavailable": "defer", "text": "%r"})
        self.greylist.preload()
        backend_of(self.greylist).watch.start()
        self.logged = []
        log_verdicts_to(self.greylist, lambda mail, verdict, source: self.logged.append(verdict))
        self.commands = []
        self._is_held = True
        self._lock = threading.Lock()
        self.host.submit = self._hold

    def _hold(self, *arguments, **options):
        with self._lock:
            self.commands.append((arguments, options))
            if self._is_held:
                return
        self.submit(*arguments, **options)

    def resume(self):
        with self._lock:
            self._is_held = False
            held = self.commands.copy()
        for arguments, options in held:
            self.submit(*arguments, **options)
