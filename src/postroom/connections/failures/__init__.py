"""Classify, explain and redact the errors of database clients."""
