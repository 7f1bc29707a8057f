"""The failure lab: run a small shop in real processes, inject faults and verify the outcome."""
