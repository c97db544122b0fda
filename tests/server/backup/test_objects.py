"""A folder as an object store."""

from pathlib import Path

import pytest

from namestore.errors import Unavailable
from namestore.server.backup.objects import ObjectStore
from tests.support.programs import run_python


async def test_an_object_is_written_where_it_is_read(tmp_path: Path) -> None:
    """The address escapes the characters of the folder's name."""
    store = ObjectStore.open((tmp_path / "my backups ü").as_uri(), create=True)
    await store.put("one/log/1", b"abc")
    assert (await store.names("one/log"), await store.get("one/log/1")) == (["1"], b"abc")
    with pytest.raises(Unavailable, match="could not be written"):
        await store.put("one/log/1/below", b"abc")


@pytest.mark.slow
@pytest.mark.full
def test_a_process_can_end_while_its_folder_does_not_answer(tmp_path: Path) -> None:
    program = """
        import asyncio, contextlib, os, sys, threading
        from namestore.server.backup.objects import ObjectStore

        os.fsync = lambda _: threading.Event().wait()
        with contextlib.suppress(TimeoutError):
            asyncio.run(asyncio.wait_for(ObjectStore.open(sys.argv[1]).put("one", b""), 0.1))
    """
    result = run_python(program, tmp_path.as_uri())
    assert (result.returncode, result.stderr) == (0, "")
