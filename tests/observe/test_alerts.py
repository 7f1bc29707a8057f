"""The alert rules and the dashboard; `test_incident.py` runs them on a real Prometheus."""

import json
import re
from pathlib import Path

from postroom.observe.metrics import METRICS
from postroom.operations.status.problems import ProblemCode, StatusFinding
from tests.observe.prometheus import ALERTS, DASHBOARD, promtool

ROOT = Path(__file__).parents[2]
CASES = Path(__file__).with_name("alerts_test.yml").read_text()
NAMES = re.findall(r"alert: (\w+)", ALERTS)
REFERENCE = (ROOT / "docs/reference/metrics.md").read_text()
ALERT_OF_CODE = dict(re.findall(r"^\| `(\w+)` \| \[(Postroom\w+)\]", REFERENCE, re.MULTILINE))
OWN_GAUGES = {
    "broker_down": ("postroom_broker_up", 0),
    "connector_down": ("postroom_connector_up", 0),
    "dead_letters": ("postroom_dead_letters", 1),
}
"""The problems whose rule reads a gauge with the same meaning, and its value during the problem."""
MINUTES_TO_FIRE = dict.fromkeys(ProblemCode, 5) | {"operator_paused": 30}


def series_of(code):
    """Return promtool's input: in an outbox of its own, the problem lasts from minute 10 to 50."""
    series = {f'postroom_problems{{outbox="{code}",code="{code}"}}': "_x10 1x39 stale"}
    if code in OWN_GAUGES:
        name, value = OWN_GAUGES[code]
        series[f'{name}{{outbox="{code}"}}'] = f"{1 - value}x9 {value}x39 {1 - value}x9"
    return [{"series": name, "values": values} for name, values in series.items()]


def checks_of(code):
    firing = f'count by (alertname) (ALERTS{{alertstate="firing",outbox="{code}"}})'
    alert = {"labels": f'{{alertname="{ALERT_OF_CODE[code]}"}}', "value": 1}
    expected = {9: [], 10 + MINUTES_TO_FIRE[code]: [alert], 53: []}
    return [
        {"expr": firing, "eval_time": f"{minute}m", "exp_samples": alerts}
        for minute, alerts in expected.items()
    ]


def test_each_problem_fires_the_alert_that_the_reference_names(tmp_path):
    assert sorted(ALERT_OF_CODE) == sorted(ProblemCode), "each code needs a row in metrics.md"
    case = {
        "interval": "1m",
        "input_series": [series for code in ProblemCode for series in series_of(code)],
        "promql_expr_test": [check for code in ProblemCode for check in checks_of(code)],
    }
    cases = {"rule_files": ["alerts.yml"], "tests": [case]}
    (tmp_path / "alerts.yml").write_text(ALERTS)
    (tmp_path / "cases.yml").write_text(json.dumps(cases))

    promtool("test", "rules", "cases.yml", cwd=tmp_path)

    assert set(re.findall(r'code="(\w+)"', ALERTS)) == set(ProblemCode) - set(OWN_GAUGES)


def test_each_problem_of_the_status_has_a_code_and_each_code_a_problem():
    """Mypy finds a finding without a code that comes from another package."""
    modules = (ROOT / "src/postroom/operations/status").glob("*.py")
    of_doctor = {"doctor.py", "upgrade.py"}
    source = "".join(module.read_text() for module in modules if module.name not in of_doctor)

    assert not re.findall(r".*\bFinding\(.*", source), "use StatusFinding, which has a code"
    assert set(re.findall(r"ProblemCode\.(\w+)", source)) == set(ProblemCode.__members__)


def test_each_alert_fires_and_stays_silent_as_it_should(tmp_path):
    (tmp_path / "alerts.yml").write_text(ALERTS)
    (tmp_path / "cases.yml").write_text(CASES)

    promtool("check", "rules", "alerts.yml", cwd=tmp_path)
    promtool("test", "rules", "cases.yml", cwd=tmp_path)

    tested = re.findall(r"alertname: (\w+)\n +exp_alerts", CASES)
    assert {*tested, *ALERT_OF_CODE.values()} == set(NAMES)


def test_each_alert_links_to_its_runbook_entry():
    runbook = (ROOT / "docs/guides/runbook.md").read_text()

    assert re.findall(r"^## (\w+)$", runbook, re.MULTILINE) == NAMES
    assert re.findall(r"runbook: guides/runbook.md#(\w+)", ALERTS) == [n.lower() for n in NAMES]


def test_each_finding_links_to_the_runbook_entry_that_the_reference_names():
    reference = (ROOT / "docs/reference/metrics.md").read_text()

    for code in ProblemCode:
        link = StatusFinding(code=code, about="", problem="").link
        assert re.search(rf"`{code}` \| \[\w+\]\(\.\./{link}\)", reference)


def test_rules_and_dashboard_name_only_metrics_that_exist():
    known = {
        one.prometheus_name + suffix
        for one in METRICS
        for suffix in (("_bucket", "_count") if one.kind == "histogram" else ("",))
    }

    assert set(re.findall(r"(?<!:)\bpostroom_\w+", ALERTS + json.dumps(DASHBOARD))) <= known


async def test_the_metrics_follow_the_naming_rules(system, endpoint):
    await system.fill()

    promtool("check", "metrics", text=await endpoint.text())
