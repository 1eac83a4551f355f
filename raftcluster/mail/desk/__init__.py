"""The help desk: a web page on which staff find waiting and held mail, and let it through. Start with `desk`."""
