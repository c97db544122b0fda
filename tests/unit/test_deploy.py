"""The files in deploy/ agree with the code. Tests of them by other programs need those programs."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from configparser import ConfigParser
from pathlib import Path
from typing import Any

import pytest
import yaml

from namestore import __version__
from namestore.config import DATABASE_URL_VARIABLE, ClusterConfig, DatabaseConfig, load
from namestore.server import EXIT_REMOVED, EXIT_STORAGE, EXIT_USAGE
from namestore.server.http.monitoring import METRICS
from tests.support.programs import run_program

ROOT = Path(__file__).resolve().parents[2]
DEPLOY = ROOT / "deploy"
ALERTS, DASHBOARD = DEPLOY / "prometheus/alerts.yml", DEPLOY / "prometheus/dashboard.json"
CHART = DEPLOY / "helm/namestore"

CALLERS = f"""
[[callers.tokens]]
name = "operator"
sha256 = "{"a" * 64}"
may = ["*"]
"""


def run(program: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    """A program that succeeds; without the program, the test is skipped."""
    path = shutil.which(program)
    if path is None:
        pytest.skip(f"{program} is not installed")
    result = run_program(path, *arguments)
    assert result.returncode == 0, result.stdout + result.stderr
    return result


def loaded(directory: Path, text: str) -> ClusterConfig:
    path = directory / "cluster.toml"
    path.write_text(text, "utf-8")
    return load(path)


def unit() -> ConfigParser:
    parser = ConfigParser(strict=False, interpolation=None)
    parser.optionxform = str  # type: ignore[assignment,method-assign]
    parser.read(DEPLOY / "systemd/namestore@.service")
    return parser


def test_systemd_does_not_restart_after_permanent_errors() -> None:
    """The unit, the code and the table for operators name the same exit codes."""
    codes = {int(code) for code in unit()["Service"]["RestartPreventExitStatus"].split()}
    assert codes == {EXIT_USAGE, EXIT_STORAGE, EXIT_REMOVED}
    table = (ROOT / "docs/configuration.md").read_text("utf-8")
    assert codes == set(
        map(int, re.findall(r"^\| (\d+) \|.*\| do not restart", table, re.MULTILINE))
    )


def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    text = (DEPLOY / "systemd/namestore@.service").read_text("utf-8")
    copy = tmp_path / "namestore@.service"
    copy.write_text(text.replace("/opt/namestore/bin/namestore-server", "/bin/true"), "utf-8")
    # What it does not understand is only a warning.
    assert copy.name not in run("systemd-analyze", "verify", copy).stderr


def test_containers_run_the_nodes_of_their_configuration() -> None:
    config = load(DEPLOY / "compose/cluster.toml")
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text("utf-8"))["services"]
    for node in config.nodes:
        service = services[node.id]
        assert service["command"][-2:] == ["--node", node.id]
        assert {node.grpc, node.http} == {f"{service['hostname']}:{port}" for port in (7101, 7301)}
        assert f"{node.id}:{node.data_dir.parent}" in service["volumes"]
    scraped = yaml.safe_load((DEPLOY / "prometheus/prometheus.yml").read_text("utf-8"))
    (targets,) = scraped["scrape_configs"][0]["static_configs"]
    assert targets["targets"] == [node.http for node in config.nodes]


def test_configuration_of_the_guide_is_accepted(tmp_path: Path) -> None:
    guide = (ROOT / "docs/guides/production.md").read_text("utf-8")
    (text,) = re.findall(r"^```toml\n(.*?)^```$", guide, re.MULTILINE | re.DOTALL)
    config = loaded(tmp_path, re.sub("…", lambda place: f"{place.start():064x}", text))
    directory = unit()["Service"]["StateDirectory"]
    for node in config.nodes:
        assert node.data_dir == Path("/var/lib") / directory.replace("%i", node.id)


class StrictLoader(yaml.SafeLoader):
    """Refuses keys that are given twice, as kubectl and Argo CD do."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        keys = [self.construct_object(key) for key, _ in node.value]
        assert len(keys) == len(set(keys)), f"a key is given twice: {keys} {node.start_mark}"
        found: dict[Any, Any] = super().construct_mapping(node, deep)
        return found


def test_chart_has_the_version_of_the_code() -> None:
    """It names the image that it runs."""
    assert yaml.safe_load((CHART / "Chart.yaml").read_text("utf-8"))["appVersion"] == __version__


def test_chart_configures_each_pod_as_a_node(tmp_path: Path) -> None:
    (tmp_path / "values.yaml").write_text(yaml.safe_dump({"callers": CALLERS}), "utf-8")
    rendered = run("helm", "template", "names", CHART, "--values", tmp_path / "values.yaml")
    objects = {
        (each["kind"], each["metadata"]["name"]): each
        for each in yaml.load_all(rendered.stdout, StrictLoader)
    }
    nodes = objects["StatefulSet", "names"]["spec"]
    files = objects["Secret", "names"]["stringData"]
    certificates = {
        item["path"]
        for source in nodes["template"]["spec"]["volumes"][1]["projected"]["sources"]
        for item in source["secret"].get("items", ())
    }
    pods = [f"names-{number}" for number in range(nodes["replicas"])]
    assert list(files) == [f"{pod}.toml" for pod in pods]
    for number, pod in enumerate(pods):
        config = loaded(tmp_path, files[f"{pod}.toml"])
        assert [node.id for node in config.nodes] == pods
        assert (
            config.node(pod).grpc == f"{pod}.{nodes['serviceName']}.default.svc.cluster.local:7101"
        )
        assert config.tls is not None
        assert config.callers is not None
        for path in (config.tls.certificate, config.tls.key, config.tls.authority):
            assert path.parent.name == str(number)
            assert str(path.relative_to(tmp_path.resolve())) in certificates
        uri = objects["Certificate", pod]["spec"]["uris"]
        assert uri == [f"namestore://{config.name}/{pod}"]


def test_with_a_database_the_chart_runs_a_deployment_without_volumes(tmp_path: Path) -> None:
    values = {"callers": CALLERS, "nodes": 4, "database": {"secret": "db", "failover": "lossless"}}
    (tmp_path / "values.yaml").write_text(yaml.safe_dump(values), "utf-8")
    rendered = run("helm", "template", "names", CHART, "--values", tmp_path / "values.yaml")
    objects = {
        (each["kind"], each["metadata"]["name"]): each
        for each in yaml.load_all(rendered.stdout, StrictLoader)
    }
    nodes = objects["Deployment", "names"]["spec"]
    assert (nodes.keys(), nodes["replicas"]) == ({"replicas", "selector", "template"}, 4)
    pod = nodes["template"]["spec"]
    (container,) = pod["containers"]
    assert {each["name"] for each in container["volumeMounts"]} == {
        each["name"] for each in pod["volumes"]
    }
    secrets = [source["secret"]["name"] for source in pod["volumes"][1]["projected"]["sources"]]
    assert secrets == ["names", "db", objects["Certificate", "names-0"]["spec"]["secretName"]]
    node_id = container["env"][0]["value"]
    config = loaded(tmp_path, objects["Secret", "names"]["stringData"][f"{node_id}.toml"])
    assert config.database == DatabaseConfig(tmp_path / "url", failover="lossless")
    assert (config.node(node_id).grpc, config.callers is None) == ("0.0.0.0:7101", False)


def test_containers_on_postgres_run_the_nodes_of_their_configuration() -> None:
    config = load(DEPLOY / "compose/postgres.toml")
    services = yaml.safe_load((DEPLOY / "compose-postgres.yaml").read_text("utf-8"))["services"]
    url = "postgresql://{POSTGRES_USER}:{POSTGRES_PASSWORD}@postgres/{POSTGRES_DB}"
    assert config.database == DatabaseConfig()
    for node in config.nodes:
        service = services[node.id]
        assert service["command"] == ["--config", "/etc/namestore/postgres.toml", "--node", node.id]
        assert node.grpc == f"{service['hostname']}:7101"
        assert service["environment"] == {
            DATABASE_URL_VARIABLE: url.format(**services["postgres"]["environment"])
        }


def test_alerts_pass_their_promtool_tests() -> None:
    tested = run("promtool", "test", "rules", DEPLOY / "prometheus/alerts_test.yml")
    assert "SUCCESS" in tested.stdout


def test_prometheus_understands_the_dashboard(tmp_path: Path) -> None:
    panels = json.loads(DASHBOARD.read_text("utf-8"))["panels"]
    expressions = [target["expr"] for panel in panels for target in panel["targets"]]
    rules = [
        {"record": f"panel:{number}", "expr": each.replace("$__rate_interval", "5m")}
        for number, each in enumerate(expressions)
    ]
    file = tmp_path / "rules.yml"
    file.write_text(yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]}), "utf-8")
    assert f"{len(rules)} rules found" in run("promtool", "check", "rules", file).stdout


def test_metrics_in_alerts_and_dashboard_exist() -> None:
    exposed = {shown.partition("{")[0] for shown in METRICS}
    for path in (ALERTS, ALERTS.with_name("alerts_test.yml"), DASHBOARD):
        used = set(re.findall(r"\bnamestore_\w+", path.read_text("utf-8")))
        assert len(used) > 5
        assert {name.removesuffix("_bucket") for name in used} <= exposed
