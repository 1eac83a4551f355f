"""Reads keys and values from Berkeley DB files, and from the output of `db_dump`.

A running postgrey keeps its newest records only in memory and in its transaction logs, and takes no locks. The files
are therefore copied in hot-backup order, and recovery is run on the copy. Perl's Berkeley DB binding does the recovery,
because it is installed wherever postgrey runs, in the version that wrote the logs.
"""

import os
import re
import shutil
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from raftcluster.internal.system.file_status import is_file
from raftcluster.mail.greylist.importers.sources import output_of, text_lines

_MAGIC: Final = bytes.fromhex("00053162")
"""Magic number of a B-tree file, which stores it in the byte order of the host that wrote it."""
_ESCAPE: Final = re.compile(rb"\\(\\|[0-9a-f]{2})")
_DUMP: Final = (
    "\n"
    "use BerkeleyDB;\n"
    "my @environment;\n"
    'if (my @logs = glob "log.*") {\n'
    "    my $flags = DB_CREATE | DB_PRIVATE | DB_RECOVER_FATAL | DB_INIT_TXN | DB_INIT_MPOOL | DB_INIT_LOG;\n"
    '    @environment = (-Env => BerkeleyDB::Env->new(-Home => ".", -Cachesize => 16 << 20, -Flags => $flags)'
    ' || die "$BerkeleyDB::Error\\n");\n'
    "}\n"
    "for my $file (@ARGV) {\n"
    "    my $db = BerkeleyDB::Btree->new(-Filename => $file, -Flags => DB_RDONLY, @environment)"
    ' or die "$file: $! $BerkeleyDB::Error\\n";\n'
    '    my ($cursor, $key, $value, $status) = ($db->db_cursor, "", "");\n'
    '    print "HEADER=END\\n";\n'
    '    printf " %s\\n %s\\n", unpack("H*", $key), unpack("H*", $value)'
    " while ($status = $cursor->c_get($key, $value, DB_NEXT)) == 0;\n"
    '    $status == DB_NOTFOUND or die "$file: $status\\n";\n'
    '    print "DATA=END\\n";\n'
    "}\n"
)


def is_database(path: Path) -> bool:
    if not is_file(path):  # A pipe can be read only once.
        return False
    with path.open("rb") as file:
        return file.read(16)[12:] in (_MAGIC, _MAGIC[::-1])


def to_dump(files: list[Path]) -> Iterator[str]:
    """Yield the lines of a dump of these databases, which must be in the same directory.

    The original files are not modified. Raises `OSError` or `Rejected`.
    """
    with TemporaryDirectory(prefix="raftcluster-") as copy:
        for file in files:
            shutil.copyfile(file, Path(copy, file.name))
        for file in sorted(files[0].parent.glob("log.[0-9]*")):
            shutil.copyfile(file, Path(copy, file.name))
        identity = {}
        if os.geteuid() == 0:
            # Recovery writes to the files that the logs name, so it runs with only their owner's privileges.
            owner = files[0].stat()
            identity = {"user": owner.st_uid, "group": owner.st_gid, "extra_groups": []}
            for file in (*Path(copy).iterdir(), Path(copy)):
                os.chown(file, owner.st_uid, owner.st_gid)
        remedy = "this needs libberkeleydb-perl; or specify the output of `db_dump`, with -r for a damaged database"
        command = ["perl", "-e", _DUMP, "--", *(file.name for file in files)]
        with output_of(command, str(files[0]), remedy, cwd=copy, **identity) as dump:
            yield from text_lines(dump, files[0], "surrogateescape")


def from_dump(lines: Iterable[str], skip: Callable[[str, str], None]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the keys and values in the output of one or more runs of `db_dump`, with or without `-p`."""
    decode: Callable[[str], bytes] = bytes.fromhex
    key = None
    is_data = False
    for number, whole in enumerate(lines, 1):
        line = whole.removesuffix("\n")
        if not line.startswith(" "):
            if line.startswith("format="):
                decode = _from_printable if line == "format=print" else bytes.fromhex
            elif line in ("HEADER=END", "DATA=END"):
                key = None
                is_data = line == "HEADER=END"
        elif key is None:
            key = line[1:]
        elif line != whole:  # A value without a trailing newline may be truncated.
            try:
                yield decode(key), decode(line[1:])
            except ValueError:
                skip(f"line {number - 1}", "the record is not hexadecimal")
            key = None
    if is_data:
        skip("the end of the dump", "DATA=END is missing: the file is truncated")


def _from_printable(line: str) -> bytes:
    raw = line.encode(errors="surrogateescape")
    return _ESCAPE.sub(lambda found: b"\\" if found[1] == b"\\" else bytes([int(found[1], 16)]), raw)
