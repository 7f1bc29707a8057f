"""The programs of each release still give their output, and are as they were recorded."""

import ast

import pytest

from tests.compat.programs import SERVERS, Program, all_programs, programs_of
from tests.compat.recordings import load, releases_with
from tests.support.servers import needed

RECORDED = releases_with("programs.json")
each_release = pytest.mark.parametrize("release", RECORDED, ids=lambda folder: folder.name)
# Of the last two releases, only these run in the soak instead of `make check`.
IN_SOAK = {
    # A program of 0.7.0 checks the same behaviour.
    "0.6.0": """
        commit_and_rollback default_version guarantee_debounce guarantee_failure_hooks
        guarantee_sensitive guarantee_tasks guarantee_unique_puts id_function_raises ids_of_puts
        ids_rules match_ignored_type match_patterns match_routes match_topics match_types
        readiness_status_check retries_expiry retries_on_dead retries_retry_after
    """,
    # Each starts many processes, or takes several seconds.
    "0.7.0": """
        details_django details_testing guides_features guides_first_steps guides_frameworks
        guides_with_waits operating_exit_codes operating_many_outboxes operating_services
        operating_workers
    """,
}


def is_in_soak(program):
    listed = IN_SOAK.get(program.release.name, "").split()
    return program.release not in RECORDED[-2:] or program.name in listed


def case_of(program):
    marks = [pytest.mark.slow, *[pytest.mark.soak] * is_in_soak(program)]
    for name in program.servers:
        product, find_servers, _ = SERVERS[name]
        marks += needed(find_servers(), product)[0].marks
    return pytest.param(program, id=f"{program.release.name}-{program.name}", marks=marks)


@pytest.mark.parametrize("program", [case_of(program) for program in all_programs()])
def test_a_program_gives_its_output(program, tmp_path):
    failure = program.failure(tmp_path)

    assert failure is None, failure


def test_every_program_is_recorded_and_unchanged():
    current = {(program.release, program.name): program.checksum() for program in all_programs()}

    assert current == {
        (release, name): checksum
        for release in RECORDED
        for name, checksum in load(release / "programs.json").items()
    }


def test_the_programs_that_are_listed_for_the_soak_exist():
    names = {(program.release.name, program.name) for program in all_programs()}

    assert {(release, name) for release in IN_SOAK for name in IN_SOAK[release].split()} <= names


def private_names(source, public):
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.ImportFrom(module=str(module)) if module.partition(".")[0] == "postroom":
                for alias in node.names:
                    is_module = any(name.startswith(f"{module}.{alias.name}:") for name in public)
                    if not is_module and f"{module}:{alias.name}" not in public:
                        yield f"{module}:{alias.name}"
            case ast.Import():
                yield from (each.name for each in node.names if each.name.startswith("postroom."))
            case ast.Attribute(attr=name) if name.startswith("_") and not name.endswith("__"):
                if name not in {"_exit", "_replace"}:  # of `os` and of named tuples
                    yield name


@each_release
def test_programs_use_only_public_names(release):
    public = load(release / "api.json")
    files = [path for program in programs_of(release) for path in program.files.values()]
    sources = {path: path.read_text("utf-8") for path in files if path.suffix == ".py"}

    private = [(path, name) for path in sources for name in private_names(sources[path], public)]

    assert sources
    assert private == []


def test_private_names_are_found():
    source = "from postroom import Route, _compat\nimport postroom.desk\napp._resources"

    names = set(private_names(source, {"postroom:Route"}))

    assert names == {"postroom:_compat", "postroom.desk", "_resources"}


@pytest.mark.parametrize(
    ("code", "difference"),
    [("print('no')", "-yes\n+no"), ("print('yes'); raise SystemExit(1)", "Exit code 1")],
)
def test_other_output_or_an_error_is_a_failure(code, difference, tmp_path):
    path = tmp_path / "example.py"
    path.write_text(f'"""Example.\n\nExpected output:\n\n    yes\n"""\n{code}')

    assert difference in Program(path).failure(tmp_path)
