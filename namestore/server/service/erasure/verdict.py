"""Decides whether an erasure is complete. Every client and the console show this verdict.

An erasure is complete only if its first owner was found, and nothing of the person stays in its
scopes. Each way to miss that is an *obstacle* in the answer, so a client can give the advice that
applies. The third condition, that nothing stays under an earlier owner, is checked before the first
step; see `search`.

An owner is *found* if it had a name or a past. A scope that equals the owner does not count: 65f0
is the scope of the person oid:65f0, and erasing only those posts would leave her address.
"""

from collections.abc import Iterator

from namestore.api.limits import EXAMPLES_MAX, SCOPES_MAX
from namestore.server.core.queries import View
from namestore.server.service.erasure.marks import Marks
from namestore.server.service.erasure.person import ErasedPerson
from namestore.server.service.erasure.scopes import ErasedScopes
from namestore.v1.registry_pb2 import EraseResponse


def judge(
    view: View, person: ErasedPerson, scopes: ErasedScopes, answer: EraseResponse
) -> Iterator[None]:
    """Fills in the verdict and its reasons. Yields wherever the caller may pause.

    `scopes` must have taken part in a search of this view that has led to no step.
    """
    yield from _report_not_found(view, person, scopes, answer)
    yield from _report_held_names(scopes, answer)
    yield from _report_past(scopes, answer)
    yield from _report_unsearched(scopes, answer)
    answer.complete = not answer.obstacles


def _report_not_found(
    view: View, person: ErasedPerson, scopes: ErasedScopes, answer: EraseResponse
) -> Iterator[None]:
    marks = Marks(person.namespace)
    yield from marks.read(view)
    for owner in person.last_steps:
        if ("owner", owner) not in marks:
            answer.owners_not_found.append(owner)
        yield None
    for scope in sorted(person.given_scopes):
        if ("scope", scope) not in marks and scopes.is_empty(scope):
            answer.scopes_not_found.append(scope)
        yield None
    if ("owner", person.first_owner) not in marks and not person.if_exists:
        answer.obstacles.append(EraseResponse.OWNER_NOT_FOUND)


def _report_held_names(scopes: ErasedScopes, answer: EraseResponse) -> Iterator[None]:
    for held in scopes.held_names():
        yield None
        if held is None:
            continue
        scope, name = held
        answer.still_held += 1
        if answer.still_held <= EXAMPLES_MAX:
            answer.still_held_examples.append(name)
        if len(answer.held_scopes) < SCOPES_MAX and scope not in answer.held_scopes:
            answer.held_scopes.append(scope)
    if answer.still_held:
        answer.obstacles.append(EraseResponse.STILL_HELD)


def _report_past(scopes: ErasedScopes, answer: EraseResponse) -> Iterator[None]:
    obstacles = set()
    for post in scopes.shown_posts():
        yield None
        if post is None:
            continue
        answer.past_kept += 1
        examples = answer.past_kept_examples
        if len(examples) < EXAMPLES_MAX and post.name not in examples:
            examples.append(post.name)
        obstacles.add(_why_past_stays(scopes, post.name))
    answer.obstacles.extend(sorted(obstacles))


def _why_past_stays(scopes: ErasedScopes, name: str) -> EraseResponse.Obstacle.ValueType:
    if scopes.author_of(name) is None:
        return EraseResponse.UNSEARCHED_SCOPE
    if scopes.format < 2:
        return EraseResponse.OLD_FORMAT
    # Format 2 has a step for each post in a searched scope. Only a retry takes no steps.
    return EraseResponse.USED_REQUEST_ID


def _report_unsearched(scopes: ErasedScopes, answer: EraseResponse) -> Iterator[None]:
    unsearched = set()
    for scope in scopes.unsearched():
        if scope is not None:
            unsearched.add(scope)
        yield None
    answer.unsearched_scopes.extend(sorted(unsearched)[:SCOPES_MAX])
