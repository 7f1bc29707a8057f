"""The fault sweep: run a workload once, then again for each way in which each call can fail."""

import argparse
import os
import random
import sys

from tests.sweep import workload
from tests.sweep.backends import BACKENDS
from tests.sweep.faults import Fault, covering
from tests.sweep.setups import SETUPS, Setup


def _arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--store", choices=BACKENDS, default="memory")
    parser.add_argument("--setup", type=lambda text: Setup(*text.split(",")), help="default: all")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--sample", type=int, help="try only this many faults of each setup")
    parser.add_argument(
        "--covering",
        action="store_true",
        help="fail each call in one way, and each kind of call in every way",
    )
    parser.add_argument("--match", default="", help="try only faults whose name has this text")
    parser.add_argument("--fault", type=Fault.parse, help="try one, and print every call and event")
    return parser.parse_args()


def command_for(module, store, seed):
    servers = "python tests/support/servers.py " if store in {"postgresql", "mysql"} else ""
    return f"{servers}python -m tests.sweep.{module} --store {store} --seed {seed}"


def _runs(backend, setup, options):
    first = workload.run(backend, setup, options.seed, options.fault, verbose=bool(options.fault))
    yield first
    faults = [fault for fault in first.injector.possible if options.match in str(fault)]
    random.Random(options.seed).shuffle(faults)
    if options.covering:
        faults = list(covering(faults))
    for fault in () if first.problems else faults[: options.sample]:
        yield workload.run(backend, setup, options.seed, fault)


def main():
    options, runs, failed = _arguments(), 0, 0
    command = command_for("run", options.store, options.seed)
    with BACKENDS[options.store]() as backend:
        for setup in [options.setup] if options.setup else SETUPS:
            for result in _runs(backend, setup, options):
                runs += 1
                if result.problems:
                    failed += 1
                    fault = f" --fault {result.injector.fault}" if result.injector.fault else ""
                    print("; ".join(sorted(result.problems)))
                    print(f"    {command} --setup {setup}{fault}", flush=True)
    print(f"{runs} runs, {failed} failed")
    return bool(failed)


def run_repeatably(main):
    if sys.flags.hash_randomization:  # the order of sets must repeat too
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONHASHSEED": "0"})  # noqa: S606
    sys.exit(main())


if __name__ == "__main__":
    run_repeatably(main)
