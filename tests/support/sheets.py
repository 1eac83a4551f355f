"""Writes the same rows in the forms in which people save or type a sheet."""

import csv
import io
from collections.abc import Mapping, Sequence
from random import Random

_TITLES = ["Partners", "Mail export, as of 8 January 2027", "Exported;2027-01-08", "# by hand, do not sort"]
_FURTHER = {
    "No.": ["1", "17", ""],
    "Tel.No": ["555-1234", "+49 30 550 12"],
    "Contact": ["ben@other.example", "mail.other.example", "192.0.2.99"],
    "Owner": ["Müller GmbH", "Holding AG", "a, b; c", 'the "old" one', "two\nlines"],
}
_ENCODINGS = ["utf-8", "utf-8-sig", "utf-16", "cp1252"]


def saved_sheet(titles: Mapping[str, Sequence[str]], rows: Sequence[Mapping[str, str]], random: Random) -> bytes:
    """Return a file with these rows, which must be ASCII. `titles` has the usual titles of each column."""
    columns = [*titles, *random.sample(list(_FURTHER), random.randrange(len(_FURTHER) + 1))]
    random.shuffle(columns)
    case = random.choice([str, str.lower, str.upper, str.title])
    table = [[case(random.choice(titles.get(each, [each]))) for each in columns]]
    table += [[row[each] if each in row else random.choice(_FURTHER[each]) for each in columns] for row in rows]
    margin = random.choice([[], [], [""]])
    encoding = random.choice(_ENCODINGS)
    padding = random.choice(["{}", "{}", " {} ", "{}\xa0" if encoding.startswith("utf") else "{} "])
    table = [[*margin, *map(padding.format, row), *margin] for row in table]
    for _ in range(random.randrange(3)):
        table.insert(random.randrange(len(table) + 1), random.choice([[], [""] * len(table[0]), ["# für später"]]))
    if random.random() < 0.5:
        table.insert(0, [random.choice(_TITLES), *random.choice([[], ["", ""]])])
    separator = random.choice(",;\t")
    line_end = random.choice(["\n", "\r\n", "\r"])
    file = io.StringIO(newline="")
    file.write(random.choice(["", "", f"sep={separator}{line_end}"]))
    quoting = random.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    csv.writer(file, delimiter=separator, lineterminator=line_end, quoting=quoting).writerows(table)
    return file.getvalue().encode(encoding)
