"""Verification that all members have the same tables, and that each can read what it has stored.

Start with `verifier`, which queries every member's `table_checker` and builds a `report` from the answers.
"""
