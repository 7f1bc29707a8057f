"""Thin integrations with third-party frameworks."""
