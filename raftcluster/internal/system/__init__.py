"""Access to the operating system: files, volumes, environment variables, memory, forks and the service manager."""
