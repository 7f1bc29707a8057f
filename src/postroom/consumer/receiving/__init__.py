"""Receive deliveries from a broker, keep each key's order, and report their results."""
