"""What a node asks of its disk, with full tables and at the rates of real sites. Begin in `__main__`."""
