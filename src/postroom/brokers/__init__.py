"""Broker drivers: each implements the contract of `postroom.broker` for one kind of broker."""
