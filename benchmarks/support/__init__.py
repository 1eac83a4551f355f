"""What several benchmarks share: the mail, prepared tables and nodes, samples, and the Go build."""
