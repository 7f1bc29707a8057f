"""Replay, discard, release and prune the rows of one store."""
