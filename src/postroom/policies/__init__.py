"""The rules for routing, retries, schedules and long attempts; none of them does I/O."""
