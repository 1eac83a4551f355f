"""Leases: a job that every node has scheduled runs on one at a time.

`machine` grants leases in cluster time. Every acquisition is a log entry, so this is no lock for short critical sections.
"""
