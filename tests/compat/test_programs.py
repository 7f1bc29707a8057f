"""The programs of the last release's manual print what that manual shows."""

import pytest

from tests.compat import programs
from tests.compat.recordings import LAST_RELEASE, RELEASES, assert_compatible, load, missing

pytestmark = pytest.mark.slow

PROGRAMS = LAST_RELEASE / "programs"


@pytest.mark.soak_except("tutorial", "django", "tasks")
@pytest.mark.parametrize("copy", sorted(PROGRAMS.iterdir()), ids=lambda path: path.stem)
def test_a_program_prints_what_its_page_shows(copy, tmp_path):
    # As the page says for Django 6, which has what the package django-tasks provided.
    text = copy.read_text("utf-8").replace('    "django_tasks",', "")
    text = text.replace("upgrade_tables(version=9)", "upgrade_tables(version=10)")  # see Upgrading
    copy = tmp_path / copy.name
    copy.write_text(text.replace("from django_tasks ", "from django.tasks "), "utf-8")

    programs.follow(copy, tmp_path)


@pytest.mark.soak
def test_json_outputs_keep_their_keys(tmp_path):
    current = programs.json_keys(PROGRAMS / "monitoring.txt", tmp_path)

    assert_compatible(missing(load(LAST_RELEASE / "json-keys.json"), current))


def test_only_the_last_release_has_programs():
    assert list(RELEASES.glob("*/programs")) == [PROGRAMS]


@pytest.mark.parametrize("code", ["print('no')", "print('yes'); raise SystemExit(1)"])
def test_other_output_or_an_error_is_a_failure(code, tmp_path):
    copy = tmp_path / "example.txt"
    copy.write_text(f'```console\n$ python -c "{code}"\nyes\n```\n')

    with pytest.raises(AssertionError, match="python -c"):
        programs.follow(copy, tmp_path)
