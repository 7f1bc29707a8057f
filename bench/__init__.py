"""Postroom's benchmarks: `python -m bench`."""
