"""Field positions of a log entry, so that code can read `entry[TERM]`.

An entry is the plain tuple (command, index, term), because the engine creates and reads entries in that form. *Command*
is the engine's word for the entry's payload, which starts with a type byte. One payload may hold many state machine
commands; see `operations`.
"""

from typing import Final

COMMAND: Final = 0
INDEX: Final = 1
TERM: Final = 2
