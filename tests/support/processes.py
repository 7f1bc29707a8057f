"""Starts test processes from a fork server, which saves a second of imports for each."""

import multiprocessing

processes = multiprocessing.get_context("forkserver")
PRELOADED = ["__main__", "tests.system.matrix.worker", "tests.system.field.stopping"]
processes.set_forkserver_preload(PRELOADED)
