"""Discovery of hosts that could become nodes, using cluster software and DNS."""
