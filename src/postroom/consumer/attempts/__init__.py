"""Make one attempt at a message, wherever it came from."""
