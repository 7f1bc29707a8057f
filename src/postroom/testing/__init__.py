"""Test utilities: a manual clock, test doubles and driver conformance suites."""
