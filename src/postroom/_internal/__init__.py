"""General helpers, below all other layers: they know no message, store or broker."""
