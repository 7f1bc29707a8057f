"""Checks for problems that do not stop a running system, each with a suggested fix."""
