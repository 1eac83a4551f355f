"""The failpoints at which the tests of `destroy`, `rejoin` and `join --keep-data` kill a process."""

STEPS = ("destroy.record.before", "destroy.record.after", "destroy.mark.before", "destroy.mark.after")
WIPING = (
    *(f"destroy.wipe:{count}" for count in range(1, 9)),
    "destroy.wipe.marker",
    "destroy.wipe.directory",
    "destroy.wipe.after",
)
CRASHED_AT = {*STEPS, *(each.partition(":")[0] for each in WIPING)}
LEAVING = ("recover.decided", "recover.tables.before", "recover.tables.after", "recover.identity", "leave.marker")

EMPTIED = "restore.emptied"
MOVE = "rejoin.move"
MERGED = "merge.part"
