"""The program behind `./run nightly`. The tests themselves are wherever their subject is."""
