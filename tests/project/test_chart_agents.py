"""The chart's agents allow clear text only if the operator says so."""

import pytest

from namestore.cli.protect import agent_command
from namestore.contrib.protect.network import ALLOW_VARIABLE, Tls
from tests.support.chart import rendered


def test_agents_require_tls_unless_the_network_is_private(monkeypatch: pytest.MonkeyPatch) -> None:
    agents = {"eu": {"secret": "a"}, "us": {"secret": "b", "allowInsecureNetwork": True}}
    objects, requires_tls = rendered(agents=agents), {}
    for label in agents:
        deployment = objects["Deployment", f"namestore-agent-{label}"]["spec"]
        (container,) = deployment["template"]["spec"]["containers"]
        options = agent_command.make_context("agent", list(container["args"])).params
        variables = {each["name"]: each.get("value") for each in container["env"]}
        monkeypatch.setenv(ALLOW_VARIABLE, variables.get(ALLOW_VARIABLE, ""))
        requires_tls[label] = Tls.for_agent(options["listen"], options["listen_cert"]).is_required
    assert requires_tls == {"eu": True, "us": False}
