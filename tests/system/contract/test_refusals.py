"""No refusal looks like success: the most obvious test of each language's callers is right.

Each call is tried twice. At first, Eve wants the name that Ann holds, which is refused. Then the
same call is made in a way that succeeds.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import grpc
import httpx
import pytest

from namestore import NameStore, Policy, Profile, errors
from namestore.api.methods import METHODS
from namestore.v1 import claims_pb2, namespaces_pb2
from namestore.v1 import registry_pb2 as pb
from tests.support.javascript import project_with
from tests.support.programs import run_program
from tests.support.served_node import ServedNode, served_node

CALLS = (
    *("register", "register_all", "register_first", "register_slug", "rename", "claim"),
    *("release", "update", "confirm", "put_namespace"),
)


@dataclass(frozen=True)
class Attempt:
    """The arguments of a call.

    Attributes:
        space: A namespace with its colon. Its name `held` belongs to Ann, and `own` to Eve.
        new: The name that the call wants.
        owner: Who claims to hold the name `held`.
        profile: That of a new policy. USERNAME would make `held` and `HELD` one name.
    """

    space: str
    new: str
    owner: str
    profile: str


def in_python(node: ServedNode, call: str, given: Attempt) -> bool:
    """`if result:`, or an exception."""
    space, new, owner = given.space, given.new, given.owner
    with NameStore(node.endpoint, timeout=60) as names:
        calls: dict[str, Callable[[], object]] = {
            "register": lambda: names.register(space + new),
            "register_all": lambda: names.register_all([space + "other", space + new]),
            "register_first": lambda: names.register_first([space + "held", space + new]),
            "register_slug": lambda: names.register_slug(space, new),
            "rename": lambda: names.rename(space + "own", space + new, "eve"),
            "claim": lambda: names.claims.claim(space[:-1] + new, "eu", names=[space + new]),
            "release": lambda: names.release(space + "held", owner),
            "update": lambda: names.update(space + "held", owner, payload=b"x"),
            "confirm": lambda: names.confirm(space + "held", owner),
            "put_namespace": lambda: names.put_namespace(
                space[:-1], Policy(profile=Profile[given.profile])
            ),
        }
        try:
            return bool(calls[call]())
        except errors.Refused:
            return False


def over_http(node: ServedNode, call: str, given: Attempt) -> bool:
    """The status alone, as with `curl --fail`."""
    space, new, owner = given.space, given.new, given.owner
    calls: dict[str, tuple[str, str, object]] = {
        "register": ("PUT", f"names/{space}{new}", {}),
        "register_all": (
            "POST",
            "names:batch",
            {"mode": "ALL_OR_NOTHING", "names": [space + "other", space + new]},
        ),
        "register_first": (
            "POST",
            "names:batch",
            {"mode": "FIRST", "requests": [{"name": space + "held"}, {"name": space + new}]},
        ),
        "register_slug": ("POST", f"names?prefix={space}&slug={new}", {}),
        "rename": ("POST", f"names/{space}own:rename", {"toName": space + new, "owner": "eve"}),
        "claim": ("PUT", f"claims/{space[:-1]}{new}", {"database": "eu", "names": [space + new]}),
        "release": ("DELETE", f"names/{space}held?owner={owner}", None),
        "update": ("PATCH", f"names/{space}held", {"owner": owner, "payload": "eA=="}),
        "confirm": ("POST", f"names/{space}held:confirm", {"owner": owner}),
        "put_namespace": (
            "PUT",
            f"namespaces/{space[:-1]}",
            {"policy": {"profile": given.profile}},
        ),
    }
    method, path, body = calls[call]
    answer = httpx.request(method, f"{node.http}/v1/{path}", json=body, timeout=60)
    assert answer.is_success or answer.status_code == 409, answer.text
    return answer.is_success


def over_grpc(node: ServedNode, call: str, given: Attempt) -> bool:
    """The first field of the answer, or an error."""
    space, new, owner = given.space, given.new, given.owner
    batch = pb.RegisterManyRequest
    namespace = namespaces_pb2.Namespace(name=space[:-1], policy={"profile": given.profile})
    calls: dict[str, Any] = {
        "register": pb.RegisterRequest(name=space + new),
        "register_all": batch(mode=batch.ALL_OR_NOTHING, names=[space + "other", space + new]),
        "register_first": batch(mode=batch.FIRST, names=[space + "held", space + new]),
        "register_slug": pb.RegisterSlugRequest(prefix=space, slug=new),
        "rename": pb.RenameRequest(from_name=space + "own", to_name=space + new, owner="eve"),
        "claim": claims_pb2.ClaimRequest(
            claim_id=space[:-1] + new, database="eu", names=[space + new]
        ),
        "release": pb.ReleaseRequest(name=space + "held", owner=owner),
        "update": pb.UpdateRequest(name=space + "held", owner=owner, payload=b"x"),
        "confirm": pb.ConfirmRequest(name=space + "held", owner=owner),
        "put_namespace": namespaces_pb2.PutNamespaceRequest(namespace=namespace),
    }
    request = calls[call]
    method: Any = METHODS[type(request)]
    with grpc.insecure_channel(node.endpoint) as channel:
        try:
            data = channel.unary_unary(method.path)(request.SerializeToString(), timeout=60)
        except grpc.RpcError as error:
            if error.code() is not grpc.StatusCode.FAILED_PRECONDITION:
                raise
            return False
    answer = method.response_type.FromString(data)
    return bool(getattr(answer, answer.DESCRIPTOR.fields[0].name))


_JAVASCRIPT = """
import { Client, Refused } from "namestore";

const [url, call, given] = process.argv.slice(2);
const { space, new: wanted, owner } = JSON.parse(given);
const names = new Client(url, { timeoutMs: 60_000 });
const calls = {
  register: () => names.register(space + wanted),
  register_all: () => names.registerAll([space + "other", space + wanted]),
  register_slug: () => names.registerSlug(space, { slug: wanted }),
  rename: () => names.rename(space + "own", space + wanted, { owner: "eve" }),
  claim: () => names.claims.claim(crypto.randomUUID(), { database: "eu", names: [space + wanted] }),
  release: () => names.release(space + "held", { owner }),
  update: () => names.update(space + "held", { owner, payload: "eA==" }),
  confirm: () => names.confirm(space + "held", { owner }),
};
try {
  await calls[call]();
  console.log(true);
} catch (error) {
  if (!(error instanceof Refused)) throw error;
  console.log(false);
}
"""
_NOT_IN_JAVASCRIPT = ("register_first", "put_namespace")


def in_javascript(project: Path) -> Callable[[ServedNode, str, Attempt], bool]:
    """`await` throws."""
    (project_with(project) / "try.mjs").write_text(_JAVASCRIPT)

    def attempt(node: ServedNode, call: str, given: Attempt) -> bool:
        done = run_program(
            "node", "try.mjs", node.http, call, json.dumps(asdict(given)), cwd=project
        )
        assert done.returncode == 0, done.stderr
        return bool(json.loads(done.stdout))

    return attempt


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ServedNode]:
    with served_node(tmp_path / "node") as served:
        yield served


@pytest.mark.parametrize(
    "language", ("python", "http", "grpc", pytest.param("javascript", marks=pytest.mark.full))
)
def test_no_refusal_looks_like_success(node: ServedNode, tmp_path: Path, language: str) -> None:
    if language == "javascript":
        succeeds = in_javascript(tmp_path / "project")
        calls = [call for call in CALLS if call not in _NOT_IN_JAVASCRIPT]
    else:
        succeeds = {"python": in_python, "http": over_http, "grpc": over_grpc}[language]
        calls = list(CALLS)
    with NameStore(node.endpoint, timeout=60) as names:
        for call in calls:
            space = call.replace("_", "-") + ":"
            assert names.register_all(
                [space + "held", space + "HELD", (space + "own", "eve")], "ann"
            )
            before = list(names.list(space))
            assert not succeeds(node, call, Attempt(space, "held", "eve", "USERNAME")), call
            assert list(names.list(space)) == before, call
            assert succeeds(node, call, Attempt(space, "free", "ann", "EXACT")), call
