"""Tell what happened to one message, and what it waits for."""
