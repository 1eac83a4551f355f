"""Plays weeks under the version of raftcluster that this process imports: `python -m ...player FOLDER SEED...`.

It writes the transcript of each week to `FOLDER/SEED.json.gz`, and then prints the seed.
"""

import gc
import gzip
import json
import logging
import os
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.mail.weeks.compared.surroundings import Surroundings
from tests.support.helpers import memory


def main(transcripts: Path, seeds: list[int]) -> None:
    surroundings = Surroundings()
    # These import the greylist, which must find the surroundings in place.
    from raftcluster import native
    from tests.mail.weeks.compared.site import Sites
    from tests.mail.weeks.compared.week import Week

    assert Path(native.__file__).is_relative_to(Path.cwd()), f"the wrong version was imported: {native.__file__}"
    assert native.is_turned_off() or native.EXTENSION, f"the C extension is {native.EXTENSION_STATE}"
    logging.basicConfig(level=logging.ERROR)
    # A node on tmpfs logs an error, unless TMPDIR says that its directory is a temporary one.
    os.environ["TMPDIR"] = tempfile.tempdir = memory() or tempfile.gettempdir()
    with ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="raftcluster-weeks-")))
        sites = Sites(surroundings, folder, running)
        gc.freeze()
        for seed in seeds:
            with sites.new_site() as site:
                steps = Week(site, seed).play()
            with tempfile.NamedTemporaryFile(dir=transcripts, delete=False) as file:
                file.write(gzip.compress(json.dumps(steps).encode(), 3))
            Path(file.name).replace(transcripts / f"{seed}.json.gz")
            print(seed, flush=True)


if __name__ == "__main__":
    main(Path(sys.argv[1]), [int(each) for each in sys.argv[2:]])
