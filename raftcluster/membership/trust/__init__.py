"""Certificate generations, the keys on disk, and the signed documents from which a node learns whom to trust."""
