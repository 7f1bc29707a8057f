"""Start real servers on free loopback ports, for the lab and the tests."""
