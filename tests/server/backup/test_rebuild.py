"""Rebuilding gives exactly the wanted moment or fails, and verifying finds each difference."""

from pathlib import Path

import pytest

from namestore.errors import ConfigError
from namestore.server.backup.archive import Moment
from namestore.server.backup.rebuild import NEWEST, Until, rebuild, verify
from namestore.server.core.commands import ENTRY_VERSION, Expire, ExpireItem, SetTime
from namestore.server.core.errors import DiskDamaged
from namestore.server.core.keys import META_KEY, name_key
from namestore.server.core.values import STATE_FORMAT, encode, encode_meta
from namestore.server.engines.raft.raft import KIND_MEMBERSHIP, KIND_NOTHING
from namestore.server.storage.errors import UnknownFormat
from namestore.server.storage.interfaces import LogEntry
from tests.server.backup.conftest import ArchivedRegistry
from tests.support.registry_driver import HOUR_MS, register


async def rebuilt(archived: ArchivedRegistry, until: Until, tmp_path: Path) -> Moment:
    with await rebuild(archived.archive, until, tmp_path / "rebuilt") as state:
        return Moment.of(state.meta)


@pytest.mark.parametrize("limit", ("revision", "time_ms", "index"))
@pytest.mark.parametrize("last_name", ("user:ann", "user:bob"), ids=("base", "log"))
async def test_the_wanted_moment_is_restored_and_nothing_after_it(
    archived: ArchivedRegistry, tmp_path: Path, limit: str, last_name: str
) -> None:
    moments = {"user:ann": archived.take("user:ann")}
    await archived.write_base()
    for name in ("user:bob", "user:cy"):
        moments[name] = archived.take(name)
    await archived.write_log(first=2)
    await archived.write_base()
    wanted = moments[last_name]
    assert await rebuilt(archived, Until(**{limit: getattr(wanted, limit)}), tmp_path) == wanted


async def test_reservations_that_expire_together_are_restored_up_to_any_of_them(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    items = []
    for name in ("user:ann", "user:bob"):
        archived.apply(register(name, name, ttl_ms=HOUR_MS))
        items.append(ExpireItem(name, archived.meta.revision, archived.clock_ms + HOUR_MS))
    await archived.write_base()
    archived.pass_hours(2)
    archived.apply(Expire(tuple(items)))
    await archived.write_log(first=3)
    with await rebuild(archived.archive, Until(revision=3), tmp_path / "rebuilt") as state:
        assert (state.meta.revision, state.meta.name_count) == (3, 1)


async def test_a_time_between_two_bases_is_refused_without_the_log(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    """The first base lacks Bob's name, which was taken at that time."""
    archived.take("user:ann")
    await archived.write_base()
    wanted = archived.take("user:bob")
    archived.take("user:cy")
    await archived.write_base()
    with pytest.raises(ConfigError, match="nothing was archived between"):
        await rebuilt(archived, Until(time_ms=wanted.time_ms), tmp_path)


async def test_a_damaged_base_is_skipped_only_if_the_log_leads_up_to_it(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    """The clock was a day ahead for a while, so a replay up to a time stops before Bob's name."""
    first = archived.take("user:ann")
    await archived.write_base()
    archived.pass_hours(24)
    archived.take("user:bob")
    archived.apply(SetTime(first.time_ms + HOUR_MS, previous_ms=0))
    await archived.write_log(first=2)
    await archived.write_base()
    max((tmp_path / "backups").glob("*/bases/*")).write_bytes(b"")
    with pytest.raises(DiskDamaged, match=f"add --until {first.revision}$"):
        await rebuilt(archived, Until(time_ms=archived.meta.time_ms), tmp_path)


async def test_the_log_is_replayed_across_an_election_and_a_change_of_members(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    end = archived.take("user:ann")._replace(index=3, term=2)
    await archived.write_base()
    entries = [LogEntry(bytes((KIND_NOTHING,)), 2, 2), LogEntry(bytes((KIND_MEMBERSHIP,)), 3, 2)]
    await archived.archive.write_log(entries, end)
    assert await rebuilt(archived, NEWEST, tmp_path) == end


async def test_an_entry_of_an_unknown_kind_is_refused(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    """Its content looks like commands, but a newer version may mean something else by it."""
    archived.take("user:ann")
    await archived.write_base()
    end = archived.take("user:bob")
    await archived.archive.write_log([archived.entry(2, kind=99)], end)
    with pytest.raises(UnknownFormat, match=r"newer version .* unknown kind 99"):
        await rebuilt(archived, NEWEST, tmp_path)


async def test_a_backup_across_a_lowered_format_is_valid(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    archived.take("user:ann")
    await archived.write_base()
    lowered = archived.meta._replace(applied_index=2, erased_index=2, purge_index=2)
    entry = LogEntry(bytes((KIND_MEMBERSHIP,)), 2, 1)
    await archived.archive.write_log([entry], Moment.of(lowered))
    archived.state.content[META_KEY] = encode_meta(lowered)
    await archived.write_base()
    assert (await verify(archived.archive, tmp_path / "verified")).applied_index == 2


async def archive_newer_entry(archived: ArchivedRegistry) -> None:
    """Archives the state at revision 1, and the entry of revision 2 in the next format."""
    archived.take("user:ann")
    await archived.write_base()
    archived.take("user:bob")
    archived.log[1] = bytes((ENTRY_VERSION + 1,)) + archived.log[1][1:]
    await archived.write_log(first=2)


async def test_an_entry_of_a_newer_format_is_not_called_damaged(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    await archive_newer_entry(archived)
    with pytest.raises(UnknownFormat, match=r"newer format .* add --until 1$") as restoring:
        await rebuilt(archived, NEWEST, tmp_path / "newest")
    with pytest.raises(UnknownFormat, match="newer format") as verifying:
        await verify(archived.archive, tmp_path / "verified")
    assert "damaged" not in (restoring.value.message + verifying.value.message).replace(
        archived.url, ""
    )
    assert (await rebuilt(archived, Until(revision=1), tmp_path)).revision == 1


async def test_a_state_after_newer_entries_can_be_restored(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    """The cluster has returned to this version, and an operator has run `backup create`."""
    await archive_newer_entry(archived)
    await archived.write_base()
    assert (await rebuilt(archived, NEWEST, tmp_path)).revision == 2
    with pytest.raises(UnknownFormat, match="A restore of that state does not need it"):
        await verify(archived.archive, tmp_path / "verified")


async def test_a_state_of_a_newer_format_is_not_called_damaged(
    archived: ArchivedRegistry, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    archived.take("user:ann")
    with monkeypatch.context() as patch:
        newer = encode((STATE_FORMAT + 1, {"another": "layout"}))
        patch.setattr("namestore.server.backup.archive.encode_meta", lambda _: newer)
        await archived.write_base()
    with pytest.raises(UnknownFormat, match="upgrade namestore"):
        await rebuilt(archived, NEWEST, tmp_path)


@pytest.mark.parametrize("different", ("row", "metadata"))
async def test_verifying_compares_the_newest_base_with_the_result_of_the_log(
    archived: ArchivedRegistry, tmp_path: Path, different: str
) -> None:
    """The leader's state was wrong when it was archived, so all checksums are right."""
    archived.take("user:ann")
    await archived.write_base()
    archived.apply(register("request", "user:bob", payload=b"right"))
    await archived.write_log(first=2)
    rows = archived.state.content
    if different == "row":
        rows[name_key("user:bob")] = rows[name_key("user:bob")].replace(b"right", b"wrong")
    else:
        rows[META_KEY] = encode_meta(archived.meta._replace(name_count=1))
    await archived.write_base()
    with pytest.raises(DiskDamaged, match="differs"):
        await verify(archived.archive, tmp_path / "verify")


async def test_verifying_compares_the_end_of_the_log_with_the_clusters_revision(
    archived: ArchivedRegistry, tmp_path: Path
) -> None:
    """The name of the last file says that the cluster had one more change than the log gives."""
    archived.take("user:ann")
    await archived.write_base()
    end = archived.take("user:bob")
    await archived.archive.write_log([archived.entry(2)], end._replace(revision=end.revision + 1))
    with pytest.raises(DiskDamaged, match="differs"):
        await verify(archived.archive, tmp_path / "verify")
