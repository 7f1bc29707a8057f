"""Accepts orders, and runs the saga that confirms or compensates each."""
