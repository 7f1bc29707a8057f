"""Reserves and releases items."""
