"""Built-in observers: logs and health checks."""
