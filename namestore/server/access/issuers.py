"""Tokens of identity providers (OAuth 2.0, OpenID Connect): JWTs signed with a provider's keys.

If a provider is down, its known keys stay valid. Tokens with an unknown key wait until the node has
asked the provider again. It does so at most every three seconds, and every 30 seconds for the same
key. Keys in a file are read again every three seconds.

Invariant: the algorithms are fixed here. A token selects its issuer and its key, but never how it
is checked.
"""

from __future__ import annotations

import asyncio
import json
import time
from base64 import urlsafe_b64decode
from collections.abc import Awaitable, Callable, Iterable
from hashlib import sha256
from http.client import HTTPException
from math import inf
from pathlib import Path
from typing import Any
from urllib.request import Request, urlopen

from joserfc import jwt
from joserfc.errors import JoseError
from joserfc.jwk import KeySet
from joserfc.jws import JWSRegistry

from namestore.config import IssuerConfig, is_secure_url
from namestore.core.names import shown
from namestore.errors import Overloaded, Unauthenticated
from namestore.logs import get_logger
from namestore.server.access.rights import Caller, Rights

# Only asymmetric ones. With others, a provider's public key would serve as the secret to sign with.
_ALGORITHMS = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "EdDSA", "Ed25519"),
)
# Maximum difference between the clocks of a provider and a node.
LEEWAY_S = 60
FETCH_EVERY_S = 30.0
# Minimum time between two fetches. Tokens with an unknown key, which anyone can make up, wait this
# long at most, plus the time to fetch the keys.
_FETCH_INTERVAL_S_MIN = 3.0
# Maximum number of calls that wait for new keys, so that strangers cannot take the places of all.
_WAITING_MAX = 100
# The keys are fetched again after this time, so that withdrawn keys disappear.
_KEYS_AGE_S_MAX = 600.0
_FETCH_S_MAX = 5.0
_BYTES_MAX = 1024 * 1024
_CALLERS_KEPT = 10_000
# Some providers put certificates there.
_HEADER_BYTES_MAX = 8 * 1024
# The maximum in OpenID Connect. The subject is stored with every name that the caller registers.
_SUBJECT_CHARS_MAX = 255

Read = Callable[[str | Path], bytes]

_log = get_logger(__name__)


def fetch(where: str | Path) -> bytes:
    """Reads a file or a URL. Raises `OSError` or `ValueError`."""
    if isinstance(where, Path):
        return where.read_bytes()
    if not is_secure_url(where):
        raise ValueError(f"{where} is not an https address")
    return read_answer(where, _FETCH_S_MAX)


def read_answer(request: str | Request, timeout_s: float) -> bytes:
    """Returns the body of a provider's answer. Raises `OSError`.

    Args:
        request: The URL, which must be safe, or a request to it.
        timeout_s: Seconds.
    """
    try:
        with urlopen(request, timeout=timeout_s) as answer:  # noqa: S310
            found: bytes = answer.read(_BYTES_MAX)
    except HTTPException as error:  # such as a body that ends too early
        raise OSError(f"invalid answer: {error!r}") from error
    return found


def discover(issuer: str, read: Read = fetch) -> dict[str, Any]:
    """Returns a provider's metadata (OpenID Connect Discovery).

    Raises the errors of `read`, and `ValueError`, `KeyError` or `TypeError` if it is unusable.
    """
    where = f"{issuer.rstrip('/')}/.well-known/openid-configuration"
    about: dict[str, Any] = json.loads(read(where))
    if about["issuer"] != issuer:
        raise ValueError(f"{where} is about {about['issuer']}")
    return about


class Issuer:
    """One identity provider.

    Args:
        config: Its settings.
        read: Reads a file or a URL, in a thread.
        clock: Returns seconds since the epoch.
        sleep: Waits for some seconds.
    """

    def __init__(
        self,
        config: IssuerConfig,
        read: Read = fetch,
        clock: Callable[[], float] = time.time,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._config = config
        self._read = read
        self._clock = clock
        self._sleep = sleep
        self._keys: KeySet | None = None
        self._asked_at = self._loaded_at = -inf
        self._fetching: asyncio.Task[None] | None = None
        self._waiting = 0
        # When the node last asked in vain for a key, by the hash of its id.
        self._missed_at: dict[int, float] = {}
        # By the hash of their token, because checking a signature takes longer than looking up a
        # name.
        self._callers: dict[bytes, Caller] = {}
        self._claims = jwt.JWTClaimsRegistry(
            now=lambda: int(clock()),
            leeway=LEEWAY_S,
            iss={"essential": True, "value": config.issuer},
            aud={"essential": True, "value": config.audience},
            exp={"essential": True},
        )
        # Providers can add header fields of their own, which must be ignored (RFC 7515, 4).
        self._signatures = JWSRegistry(None, _ALGORITHMS, strict_check_header=False)
        self._signatures.max_header_length = _HEADER_BYTES_MAX

    def keep_keys(self, earlier: Issuer) -> None:
        """Uses the keys of this provider that were fetched with earlier settings."""
        if earlier._config.keys == self._config.keys:
            self._keys, self._asked_at = earlier._keys, earlier._asked_at
            self._loaded_at = earlier._loaded_at

    async def identify(self, token: str) -> Caller:
        """Returns the caller that a token identifies.

        Raises:
            Unauthenticated: The token is not valid.
            Overloaded: The token's key is unknown, and the provider does not answer.
        """
        digest = sha256(token.encode()).digest()
        if isinstance(self._config.keys, Path) and self._is_fetch_due():
            await asyncio.shield(self._begin_fetch())  # a file answers at once
        caller = self._callers.get(digest)
        if caller is None or caller.expires_at <= self._clock():
            caller = await self._checked(token)
            if len(self._callers) >= _CALLERS_KEPT:
                del self._callers[next(iter(self._callers))]
            self._callers[digest] = caller
        else:
            self._refresh()
        return caller

    def check_key(self, caller: Caller) -> None:
        """Raises `Unauthenticated` if the key of a caller's token has been withdrawn."""
        self._refresh()
        if any(key not in (self._keys or ()) for key in caller.keys):
            raise Unauthenticated("the key of the token was withdrawn; retry with a new token")

    async def _checked(self, token: str) -> Caller:
        key_id = _part(token, 0).get("kid")
        await self._update_keys(key_id)
        if self._keys is None or (not self._knows(key_id) and self._loaded_at < self._asked_at):
            raise Overloaded(f"the keys of {self._config.issuer} cannot be fetched; try again")
        try:
            claims = jwt.decode(token, self._keys, _ALGORITHMS, self._signatures).claims
            self._claims.validate(claims)
        except JoseError as error:
            reason = error.description or error.error.replace("_", " ")
        except (ValueError, TypeError, RecursionError) as error:
            reason = str(error)
        else:
            keys = tuple(key for key in self._keys if key_id in (None, key.kid))
            return self._caller_of(claims, keys)
        raise Unauthenticated(f"the token is not valid: {_valid(reason)}")

    def _caller_of(self, claims: dict[str, Any], keys: tuple[object, ...]) -> Caller:
        config, owner = self._config, None
        if config.owner_claim:
            owner = claims.get(config.owner_claim)
            if not isinstance(owner, str) or not owner:
                raise Unauthenticated(f"the token has no claim {config.owner_claim}")
        rights = (*_texts(claims.get(config.permissions_claim)), *_texts(claims.get("scope")))
        name = claims.get("sub") or claims.get("client_id") or "a token without subject"
        name = _valid(str(name))
        if len(name) > _SUBJECT_CHARS_MAX:
            raise Unauthenticated(f"its subject has more than {_SUBJECT_CHARS_MAX} characters")
        return Caller(name, Rights(rights), owner, claims["exp"] + LEEWAY_S, config, keys)

    # -- keys -------------------------------------------------------------------------------------

    async def _update_keys(self, key_id: object) -> None:
        """Fetches the keys if they are old.

        If this key is unknown, waits for keys that are newer than the call: the provider may have
        begun to use it a moment ago.
        """
        now, missing = self._clock(), hash(str(key_id))
        if self._knows(key_id):
            self._refresh()
            return
        if now - self._missed_at.get(missing, -inf) < FETCH_EVERY_S:
            return
        if self._waiting >= _WAITING_MAX:
            raise Overloaded(f"the keys of {self._config.issuer} are being fetched; try again")
        self._waiting += 1
        try:
            while self._asked_at < now and not self._knows(key_id):
                await asyncio.shield(self._begin_fetch())
        finally:
            self._waiting -= 1
        if self._keys is not None and not self._knows(key_id):
            missed = self._missed_at.items()
            self._missed_at = {each: at for each, at in missed if now - at < FETCH_EVERY_S}
            self._missed_at[missing] = now

    def _refresh(self) -> None:
        """Fetches old keys again in the background, so that withdrawn ones disappear."""
        if self._is_fetch_due():
            self._begin_fetch()

    def _is_fetch_due(self) -> bool:
        now = self._clock()
        if isinstance(self._config.keys, Path):
            return now - self._asked_at >= _FETCH_INTERVAL_S_MIN
        return now - self._loaded_at >= _KEYS_AGE_S_MAX and now - self._asked_at >= FETCH_EVERY_S

    def _knows(self, key_id: object) -> bool:
        return self._keys is not None and (
            key_id is None or any(key.kid == key_id for key in self._keys)
        )

    def _begin_fetch(self) -> asyncio.Task[None]:
        """Returns the task that fetches the keys. There is one at a time."""
        if self._fetching is None:
            self._fetching = asyncio.create_task(self._fetch())
        return self._fetching

    async def _fetch(self) -> None:
        try:
            wait = self._asked_at + _FETCH_INTERVAL_S_MIN - self._clock()
            if wait > 0:
                await self._sleep(wait)
            self._asked_at = self._clock()
            keys = await asyncio.to_thread(self._load)
        except (OSError, ValueError, KeyError, TypeError, JoseError) as error:
            _log.warning("issuer.keys_not_fetched", issuer=self._config.issuer, reason=repr(error))
        else:
            self._loaded_at = self._clock()
            if keys != self._keys:
                self._keys = keys
                self._callers.clear()  # a key may have been withdrawn
        finally:
            self._fetching = None

    def _load(self) -> KeySet:
        where = self._config.keys
        if where is None:
            where = str(discover(self._config.issuer, self._read)["jwks_uri"])
        return KeySet.import_key_set(json.loads(self._read(where)))


class Issuers:
    """The identity providers of a node. The arguments are those of `Issuer`.

    The keys that `earlier` providers have are kept, because these may be down now.
    """

    def __init__(
        self,
        configs: Iterable[IssuerConfig],
        read: Read = fetch,
        clock: Callable[[], float] = time.time,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
        earlier: Issuers | None = None,
    ) -> None:
        self._issuers = {config.issuer: Issuer(config, read, clock, sleep) for config in configs}
        if earlier is not None:
            for name in self._issuers.keys() & earlier._issuers.keys():
                self._issuers[name].keep_keys(earlier._issuers[name])

    async def identify(self, token: str) -> Caller:
        """See `Issuer.identify`."""
        name = _part(token, 1).get("iss")
        issuer = self._issuers.get(str(name))
        if issuer is None:
            if name is None:  # it is not a JWT
                raise Unauthenticated("the token is unknown")
            raise Unauthenticated(f"the token's issuer {shown(str(name))} is not accepted")
        return await issuer.identify(token)

    def check_key(self, caller: Caller) -> None:
        """See `Issuer.check_key`. Other callers have no key."""
        if isinstance(caller.source, IssuerConfig):
            self._issuers[caller.source.issuer].check_key(caller)


def _valid(text: str) -> str:
    """Returns a text of a token without lone surrogates, which JSON allows and UTF-8 does not."""
    return text.encode(errors="replace").decode()


def _part(token: str, place: int) -> dict[str, Any]:
    """Returns the header (0) or the claims (1) of a JWT. They are not verified."""
    try:
        part = token.split(".")[place]
        found = json.loads(urlsafe_b64decode(part + "=" * (-len(part) % 4)))
    except (IndexError, ValueError, RecursionError):
        return {}
    return found if isinstance(found, dict) else {}


def _texts(claim: object) -> list[str]:
    """Returns a claim as a list. A string is split at its spaces, like OAuth's `scope`."""
    if isinstance(claim, str):
        return claim.split()
    return [each for each in claim if isinstance(each, str)] if isinstance(claim, list) else []
