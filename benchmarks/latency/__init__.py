"""What delays a check: distance, faults, overload and a node's other work. Each module is one measurement."""
