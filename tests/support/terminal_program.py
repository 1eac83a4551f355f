"""What a process of `Terminals` runs: `raftcluster` or a Python script, in a folder of the test.

Importing this module gives the process long deadlines, and keeps its events out of the host's system log.
"""

import os
import runpy
import sys
from pathlib import Path

from raftcluster.events.system_log import SystemLog
from tests.support import patient_command

_, _, *_OTHER_DEFAULTS = SystemLog.__init__.__defaults__
SystemLog.__init__.__defaults__ = (None, None, *_OTHER_DEFAULTS)


def main() -> None:
    _, folder, program, *arguments = sys.argv
    os.chdir(folder)
    if Path(program).name == "raftcluster":
        sys.argv = [program, *arguments]
        patient_command.main()
    else:
        sys.argv = arguments
        sys.path.insert(0, folder)
        runpy.run_path(arguments[0], run_name="__main__")
