"""The commands `postroom` and `flush`."""
