"""Remote command execution over ssh."""
