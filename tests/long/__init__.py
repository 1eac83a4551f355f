"""The programs behind the long runs of `./run help all`. Their `test_*.py` files are short, and run in CI."""
