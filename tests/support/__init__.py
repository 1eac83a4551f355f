"""Helpers, fixtures and stand-ins that the tests of several packages share."""
