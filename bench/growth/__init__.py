"""The work of `postroom run` for each message, at a usual size and at ten times that."""
