"""Writes: their order, and the requests that concurrent calls share."""
