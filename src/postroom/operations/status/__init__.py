"""Read the status, and decide on health."""
