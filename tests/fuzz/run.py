"""Fuzz each tests/fuzz/target_*.py with atheris, in a separate process with limits."""

import argparse
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory

HERE = Path(__file__).parent
TARGETS = sorted(path.stem.removeprefix("target_") for path in HERE.glob("target_*.py"))
FINDINGS = HERE.parents[1] / "build" / "fuzz"
LIMITS = ["-timeout=5", "-rss_limit_mb=1024", "-max_len=65536"]


def load(name):
    return import_module(f"tests.fuzz.target_{name}")


def fuzz(name, corpus, seconds):
    """Fuzz one target. libFuzzer ends the process."""
    atheris = import_module("atheris")
    with atheris.instrument_imports(include=["postroom", "tests"]):
        target = load(name)
    for number, seed in enumerate(target.SEEDS):
        (corpus / f"seed-{number}").write_bytes(seed)
    flags = [*LIMITS, f"-max_total_time={seconds}", f"-artifact_prefix={FINDINGS}/{name}-"]
    atheris.Setup([sys.argv[0], str(corpus), *flags], target.check)
    atheris.Fuzz()


def passes(name, options):
    with TemporaryDirectory() as corpus:
        flags = [f"--seconds={options.seconds}", f"--atheris={options.atheris}"]
        done = subprocess.run(
            [sys.executable, "-m", "tests.fuzz.run", name, f"--corpus={corpus}", *flags],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="backslashreplace",
            timeout=options.seconds + 300,
            check=False,
        )
    report = "\n".join(done.stdout.splitlines()[-50 if done.returncode else -1 :])
    print(f"{name}: {'FAILED' if done.returncode else 'passed'}: {report}", flush=True)  # noqa: T201
    if options.progress and not done.returncode:
        with options.progress.open("a") as passed:
            passed.write(f"{name}\n")
    return not done.returncode


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", default=TARGETS, help=", ".join(TARGETS))
    parser.add_argument("--seconds", type=int, default=20, help="per target")
    parser.add_argument("--atheris", default=".venv/fuzz", help="where atheris is installed")
    parser.add_argument("--progress", type=Path, help="record passed targets, and skip them later")
    parser.add_argument("--corpus", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if unknown := set(options.targets).difference(TARGETS):
        parser.error(f"unknown target {min(unknown)}; known: {', '.join(TARGETS)}")
    if options.corpus:
        sys.path.append(options.atheris)
        fuzz(options.targets[0], options.corpus, options.seconds)
        return
    FINDINGS.mkdir(parents=True, exist_ok=True)
    resumed = options.progress and options.progress.exists()
    passed = options.progress.read_text().split() if resumed else []
    targets = [name for name in options.targets if name not in passed]
    if failed := [name for name in targets if not passes(name, options)]:
        sys.exit(f"Failed: {', '.join(failed)}. The inputs are in {FINDINGS}.")


if __name__ == "__main__":
    main()
