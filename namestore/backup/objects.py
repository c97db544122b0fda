"""Object stores: S3, Google Cloud Storage, Azure, or a folder.

Only this module uses the library `obstore`. It translates the library's errors.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from typing import Any
from urllib.parse import urlsplit

from obstore.exceptions import BaseError
from obstore.store import AzureStore, from_url

from namestore.errors import ConfigError, DiskDamaged, Unavailable

# Limit retries of failed requests. The library's default is three minutes.
_RETRY: Any = {"max_retries": 5, "retry_timeout": timedelta(seconds=20)}
_LISTED_AT_ONCE = 1000


class ObjectStore:
    """Stores named objects atomically. Use `open` to get one.

    Every method raises `Unavailable` if the store cannot be used now. Retries are safe.

    Attributes:
        url: Address of the store.
    """

    def __init__(self, url: str, store: Any) -> None:
        self.url = url
        self._store = store

    @classmethod
    def open(cls, url: str, *, create: bool = False) -> ObjectStore:
        """Opens the store at an address. Does not access it yet.

        Args:
            url: s3://bucket/prefix, gs://bucket/prefix, az://container/prefix or file:///folder.
                The credentials come from the provider's usual environment variables.
            create: Create the folder if it does not exist.

        Raises:
            ConfigError: The address is invalid, or a setting is missing in the environment.
        """
        # Do not pass `client_options`: they would override the environment, such as its proxies.
        options: Any = {"retry_config": _RETRY}
        try:
            match urlsplit(url).scheme:
                case "file":
                    return cls(url, from_url(url, mkdir=create))
                case "az":
                    parts = urlsplit(url)
                    prefix = parts.path.strip("/") or None
                    return cls(url, AzureStore(parts.netloc, prefix=prefix, **options))
                case "s3" | "gs":
                    return cls(url, from_url(url, **options))
        except (BaseError, ValueError, OSError) as error:
            raise ConfigError(f"{url} cannot be used for backups: {_reason(error)}") from error
        raise ConfigError(
            f"{url!a} is not a valid destination for backups; use s3://bucket/prefix, "
            "gs://bucket/prefix, az://container/prefix or file:///folder"
        )

    async def put(self, path: str, data: bytes) -> None:
        """Writes an object, and replaces an existing one."""
        try:
            await self._store.put_async(path, data, mode="overwrite", use_multipart=False)
        except (BaseError, OSError) as error:
            raise self._unavailable("written", path, error) from error

    async def get(self, path: str) -> bytes:
        """Returns the content of an object.

        Raises:
            DiskDamaged: The object does not exist.
        """
        try:
            answer = await self._store.get_async(path)
            return bytes(await answer.bytes_async())
        except FileNotFoundError as error:
            raise DiskDamaged(f"{self.url}: {path} is missing from the backup") from error
        except (BaseError, OSError) as error:
            raise self._unavailable("read", path, error) from error

    async def folders(self) -> list[str]:
        """Returns the top-level folders, sorted."""
        try:
            found = await self._store.list_with_delimiter_async()
        except FileNotFoundError:
            return []
        except (BaseError, OSError) as error:
            raise self._unavailable("listed", "", error) from error
        return sorted(str(path) for path in found["common_prefixes"])

    async def names(self, folder: str, after: str = "") -> list[str]:
        """Returns the names of the objects in a folder, sorted; only names greater than `after`."""
        return sorted([name async for name in self._names(folder, after)])

    async def _names(self, folder: str, after: str) -> AsyncIterator[str]:
        offset = f"{folder}/{after}" if after else None
        try:
            listed = self._store.list(folder, offset=offset, chunk_size=_LISTED_AT_ONCE)
            async for portion in listed:
                for found in portion:
                    yield str(found["path"]).removeprefix(f"{folder}/")
        except FileNotFoundError:
            return
        except (BaseError, OSError) as error:
            raise self._unavailable("listed", folder, error) from error

    async def delete(self, paths: Sequence[str]) -> None:
        """Deletes objects. Ignores those that do not exist."""
        for begin in range(0, len(paths), _LISTED_AT_ONCE):
            try:
                await self._store.delete_async(list(paths[begin : begin + _LISTED_AT_ONCE]))
            except FileNotFoundError:
                continue  # another node deletes them, too; a later call deletes the rest
            except (BaseError, OSError) as error:
                raise self._unavailable("removed", paths[begin], error) from error

    def _unavailable(self, done: str, path: str, error: Exception) -> Unavailable:
        return Unavailable(f"{self.url}: {path or 'it'} could not be {done}: {_reason(error)}")


def _reason(error: Exception) -> str:
    """Returns the library's message without its debug output."""
    return str(error).partition("\n\nDebug source")[0].replace("\n", " ")
