"""Refuses a new policy under which too many existing names would look alike.

The state lists all names with one unique key in one value, and a rollout rewrites that value for
each of them. So 16,000 names like a1l1 and al11 would keep every node busy for most of a minute.
A node refuses such a policy before it proposes it. The state machine knows nothing of this limit.
"""

from array import array
from collections import Counter
from collections.abc import Iterator
from zlib import crc32

from namestore.api.names import shown
from namestore.errors import InvalidRequest
from namestore.policy import KeyKind, Profile
from namestore.server.core.queries import records, trial
from namestore.server.core.values import UniqueKey
from namestore.server.policy.judge import Judge
from namestore.server.service.policy_check import existing_local_part
from namestore.server.storage.interfaces import StateView

EXISTING_LOOK_ALIKES_MAX = 1000


def check_look_alikes(view: StateView, namespace: str, judge: Judge) -> None:
    """Raises `InvalidRequest` if more than `EXISTING_LOOK_ALIKES_MAX` names would get one key."""
    policy, name_count = judge.policy, trial(view).names_in(namespace)
    has_keys = policy.look_alikes or policy.squeeze or policy.profile is Profile.USERNAME
    if not has_keys or name_count <= EXISTING_LOOK_ALIKES_MAX:
        return

    def bucket_of(key: UniqueKey) -> int:
        return crc32(key[1].encode()) % name_count

    # Counting the keys themselves would keep them all in memory. So count them by a hash first, in
    # four bytes for each name. Usually no bucket is full, and there is no second pass.
    buckets = array("I", [0]) * name_count
    for _, key in _new_keys(view, namespace, judge):
        buckets[bucket_of(key)] += 1
    if max(buckets) <= EXISTING_LOOK_ALIKES_MAX:
        return

    counts: Counter[UniqueKey] = Counter()
    first_with: dict[UniqueKey, str] = {}
    for name, key in _new_keys(view, namespace, judge):
        if buckets[bucket_of(key)] <= EXISTING_LOOK_ALIKES_MAX:
            continue
        first = first_with.setdefault(key, name)
        counts[key] += 1
        if counts[key] > EXISTING_LOOK_ALIKES_MAX:
            raise InvalidRequest(
                f"under this policy, more than {EXISTING_LOOK_ALIKES_MAX:,} existing names would "
                f"look alike, such as {shown(first)} and {shown(name)}; rename or release the "
                "surplus, or turn off look_alikes and squeeze. To list them, give an export to "
                "namestore-cli namespace check",
                field="policy",
            )


def _new_keys(view: StateView, namespace: str, judge: Judge) -> Iterator[tuple[str, UniqueKey]]:
    """Yields each key for look-alikes that the rollout would add, after its held name.

    Keys that a name has already cost nothing, so other fields of a policy can always change.
    """
    for record in records(view, f"{namespace}:"):
        _, keys = existing_local_part(judge, record.display_name.partition(":")[2])
        for key in keys:
            if key[0] != KeyKind.GROUP and key not in record.keys:
                yield record.name, key
