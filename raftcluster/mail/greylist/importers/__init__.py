"""Migration from a previous greylister: postgrey, sqlgrey, rspamd, or any other whose triplets are in a CSV file.

Start with `move`. Each greylister's module reads its files into an `inventory.Inventory`; `berkeley_db`, `sql_dump` and
`redis_db` parse the file formats. Rows are buffered in a `spool` on disk, not in memory.

The sources are read by the caller's process, with the caller's permissions. Perl and `redis-cli` run as its child
processes. If the caller is root, Perl runs as the owner of postgrey's database.
"""
