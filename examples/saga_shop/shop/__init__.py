"""A shop of four modules, which work together through messages."""
