"""A library that pip can install without an index."""

import zipfile
from pathlib import Path


def library_wheel(folder: Path) -> Path:
    """Write the wheel of the project `tax-rates`, which has the module `tax_rates`, and return its path."""
    wheel = folder / "tax_rates-1.0-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("tax_rates.py", "VAT = 21\n")
        info = "tax_rates-1.0.dist-info"
        metadata = "Metadata-Version: 2.1\nName: tax-rates\nVersion: 1.0\nRequires-Dist: raftcluster\n"
        archive.writestr(f"{info}/METADATA", metadata)
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr(f"{info}/RECORD", f"tax_rates.py,,\n{info}/METADATA,,\n{info}/WHEEL,,\n{info}/RECORD,,\n")
    return wheel
