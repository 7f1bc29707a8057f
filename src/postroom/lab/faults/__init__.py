"""Fault injection: kill points, server outages, broker errors, planted bugs and the storm."""
