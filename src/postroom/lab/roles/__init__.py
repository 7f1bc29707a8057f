"""The programs that run in the lab's child processes: order services, relays and consumers."""
