"""The parts of `./run nightly`, and their results. The tests themselves are wherever their subject is."""
