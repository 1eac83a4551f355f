"""Rules about time: how timeouts scale with distance, and how jumps of the wall clock are handled."""
