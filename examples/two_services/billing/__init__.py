"""Invoices each order, and charges the customer."""
