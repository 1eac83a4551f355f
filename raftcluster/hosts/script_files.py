"""Loader for the shell scripts in `scripts/`, which `./run lint` checks with shellcheck.

Each file starts with a header that ends at the first empty line. The header describes the script, and tells shellcheck
which other script runs before it. It is stripped before the script is sent to a host, except for a `#!/bin/sh` line.

A word such as `@USER@` is a placeholder for a value supplied by the caller, as in the Debian package's scripts.
"""

import re
from importlib.resources import files
from typing import Final

_INTERPRETER_LINE: Final = "#!/bin/sh\n"
_PLACEHOLDER: Final = re.compile(r"@([A-Z_]+)@")
_TEXTS: Final = {
    file.name: file.read_text(encoding="utf-8") for file in (files("raftcluster.hosts") / "scripts").iterdir()
}
"""All scripts by file name. They are read together, so that a module that is imported later gets the same release's."""


def read_script(name: str, **values: str) -> str:
    """Return the script in the file `name`, ready to run on a host. `values` are substituted without any quoting.

    Raises:
        KeyError: No value was given for one of the script's placeholders.
    """
    header, body = _TEXTS[name].split("\n\n", 1)
    script = _PLACEHOLDER.sub(lambda match: values[match[1]], body)
    return _INTERPRETER_LINE + script if header.startswith(_INTERPRETER_LINE) else script
