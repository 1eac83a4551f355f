"""Changes to an existing member: promotion to voter, a new role, a new address, and removal."""
