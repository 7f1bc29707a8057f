"""What all SQL stores share: each procedure is written once, over a `Dialect`."""
