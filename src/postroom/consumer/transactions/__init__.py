"""Run and check the transactions of the user's `begin`."""
