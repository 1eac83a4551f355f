"""The memory of one node whose table is filled: the greylist's triplets, or as many rows of a `Dict`."""

from __future__ import annotations

import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from benchmarks.support.load import anonymous_bytes
from benchmarks.throughput.objects.peers import OurObjects

PROBE_SECONDS: Final = 0.05
REST_SECONDS: Final = 10.0


def run(directory: Path, rows: int) -> None:
    """Print the anonymous memory of a new node: empty, at its peak, and after a rest."""
    for table in ("greylist", "table"):
        node = OurObjects(directory / table, nodes=1)
        node.directory.mkdir(parents=True)
        try:
            node.start()
            process = node.children[0].process
            probes = [anonymous_bytes(process.pid)]
            with ThreadPoolExecutor(1) as pool:
                filling = pool.submit(node.fill_rows, table, rows)
                while not filling.done():
                    probes.append(anonymous_bytes(process.pid))
                    time.sleep(PROBE_SECONDS)
                filling.result()
            time.sleep(REST_SECONDS)
            probes.append(anonymous_bytes(process.pid))
        finally:
            node.stop()
            shutil.rmtree(node.directory)
        empty, peak, rest = (each / 1e6 for each in (probes[0], max(probes), probes[-1]))
        print(
            f"{table}, {rows:,} rows: empty {empty:.0f} MB, peak {peak:.0f} MB, after a rest {rest:.0f} MB", flush=True
        )
