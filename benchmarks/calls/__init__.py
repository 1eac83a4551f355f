"""Times every public call and command. benchmarks/README.md has the method."""
