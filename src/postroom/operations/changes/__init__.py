"""The one pipeline of all changes: `select`, `guard`, `execute` and `track`."""
