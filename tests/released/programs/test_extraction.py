"""The programs that the next release will be held to can be extracted from this checkout's manual and examples.

test_programs.py reads only the newest release, so it would notice an edit of the manual one release later.
If this fails, follow the block in keeping_data.py. If the manual no longer has the program, set its `last_in`.
"""

import pytest

from tests.released.programs.keeping_data import PROGRAMS
from tests.support.checkout import ROOT


@pytest.mark.parametrize("name", [name for name, program in PROGRAMS.items() if program.last_in is None])
def test_program_can_be_extracted_from_this_checkout(name: str) -> None:
    for file, text in PROGRAMS[name].files(ROOT).items():
        compile(text, file, "exec")
