CHECKSUMS: dict[str, int]
