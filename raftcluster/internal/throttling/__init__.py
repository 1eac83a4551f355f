"""Rate limits for background work, uploads, log lines and progress messages."""
