"""Books and cancels shipments."""
