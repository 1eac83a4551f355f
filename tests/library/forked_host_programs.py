"""`host_programs` for the fork server, with all that their nodes import."""

from importlib import import_module

from tests.library.host_programs import main

__all__ = ["main"]

import_module("raftcluster.server.service")
import_module("raftcluster.objects.queue")
