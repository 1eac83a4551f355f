"""Rules about time: the clock of leases, how timeouts scale with distance, and how clock jumps are handled."""
