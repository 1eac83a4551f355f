"""The loop that brings a node in line with the replicated state: `decisions` plans, and `reconciler` acts."""
