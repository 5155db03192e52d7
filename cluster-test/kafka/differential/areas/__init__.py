"""Request sequences, in one module per area. Modules whose names start with `_` are shared helpers."""
