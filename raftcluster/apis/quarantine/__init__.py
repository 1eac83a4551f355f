"""The quarantine in one process: `api` captures and releases messages, `delivery` sends one."""
