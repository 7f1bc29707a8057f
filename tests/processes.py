"""Starts test processes from a fork server, which saves a second of imports for each."""

import multiprocessing

processes = multiprocessing.get_context("forkserver")
processes.set_forkserver_preload(["__main__", "tests.matrix.worker", "tests.field.stopping"])
