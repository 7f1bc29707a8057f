"""The shop's database backends, one module each."""
