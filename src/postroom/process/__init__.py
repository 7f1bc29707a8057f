"""Control of the host process: its signals, threads, children and replacement. Internal."""
