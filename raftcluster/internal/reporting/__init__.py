"""Types and formatting for what several packages report: advice, dashboard panels and exceptions."""
