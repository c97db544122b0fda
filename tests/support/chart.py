"""Runs Helm on the chart in deploy/."""

import re
import shutil
import subprocess
import textwrap
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.programs import run_program

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/namestore"

# By kind and name.
Objects = dict[tuple[str, str], Any]

# A value for everything that the chart passes on to Kubernetes.
CUSTOM: dict[str, Any] = {
    "replicas": {"count": 2},
    "commonLabels": {"team": "accounts", "app.kubernetes.io/name": "other"},
    "commonAnnotations": {"contact": "accounts"},
    "podLabels": {"mesh": "true"},
    "podAnnotations": {"scrape": "true"},
    "serviceAnnotations": {"internal": "true"},
    "podSecurityContext": {"runAsUser": None, "fsGroup": 2000},
    "securityContext": {"runAsUser": 3000},
    "environment": [{"name": "AWS_REGION", "value": "eu-west-1"}],
    "extraVolumes": [{"name": "key", "secret": {"secretName": "backup-key"}}],
    "extraVolumeMounts": [{"name": "key", "mountPath": "/etc/backup"}],
    "storage": {"className": "fast"},
    "imagePullSecrets": [{"name": "registry"}],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"operator": "Exists"}],
    "affinity": {"nodeAffinity": {}},
    "priorityClassName": "system-cluster-critical",
}


class _StrictLoader(yaml.SafeLoader):
    """Refuses keys that are given twice, as kubectl and Argo CD do."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        keys = [self.construct_object(key) for key, _ in node.value]
        assert len(keys) == len(set(keys)), f"a key is given twice: {keys} {node.start_mark}"
        found: dict[Any, Any] = super().construct_mapping(node, deep)
        return found


def guide_values() -> dict[str, Any]:
    """Returns the values that the guide recommends."""
    guide = (ROOT / "docs/guides/kubernetes.md").read_text("utf-8")
    (text,) = re.findall(r"```yaml\n(.*?) *```", guide, re.DOTALL)
    values: dict[str, Any] = yaml.safe_load(
        re.sub("…", lambda place: f"{place.start():064x}", textwrap.dedent(text))
    )
    return values


def helm(*arguments: object, values: dict[str, Any]) -> subprocess.CompletedProcess[str]:
    """Runs Helm with these values. Without Helm, the test is skipped."""
    if shutil.which("helm") is None:
        pytest.skip("helm is not installed")
    return run_program("helm", *arguments, "--values=-", input=yaml.safe_dump(values))


def objects_of(result: subprocess.CompletedProcess[str]) -> Objects:
    """Parses the output of `helm template`. No two objects may have the same kind and name."""
    assert result.returncode == 0, result.stderr
    found = [each for each in yaml.load_all(result.stdout, _StrictLoader) if each]
    objects = {(each["kind"], each["metadata"]["name"]): each for each in found}
    assert len(objects) == len(found)
    return objects


def rendered(**values: Any) -> Objects:
    """Returns the objects for the values of the guide, with these changes."""
    return objects_of(helm("template", "namestore", CHART, values=guide_values() | values))
