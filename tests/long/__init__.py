"""Long-running programs, of which `./run nightly` runs a sample, and the tests in a browser."""
