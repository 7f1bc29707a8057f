"""Charges and refunds customers."""
