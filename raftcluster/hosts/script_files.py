"""Reads the shell scripts in the folder `scripts`, which `./run lint` checks with shellcheck.

Each file opens with a header that ends at the first empty line. The header says what the script does, and shows
shellcheck which other script runs before it. Of the header, only a line `#!/bin/sh` is sent to a host.

A word such as `@USER@` stands for a value that the caller gives, as in the scripts of the Debian package.
"""

from __future__ import annotations

import re
from importlib.resources import files
from typing import Final

_INTERPRETER_LINE: Final = "#!/bin/sh\n"
_PLACEHOLDER: Final = re.compile(r"@([A-Z_]+)@")


def read_script(name: str, **values: str) -> str:
    """Return the script with this file name as a host runs it. The values are inserted without any quoting.

    Raises:
        KeyError: The script has a placeholder for which no value is given.
    """
    text = (files("raftcluster.hosts") / "scripts" / name).read_text(encoding="utf-8")
    header, body = text.split("\n\n", 1)
    script = _PLACEHOLDER.sub(lambda match: values[match[1]], body)
    return _INTERPRETER_LINE + script if header.startswith(_INTERPRETER_LINE) else script
