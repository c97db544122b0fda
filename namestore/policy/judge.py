"""Decides whether a policy allows a label, and computes the keys that the registry stores for it.

The node that receives a call judges the label once, and the log entry contains the result. The
result depends only on the label, the policy and the Unicode tables, not on existing names. The
registry finds taken names and look-alikes by comparing these keys byte for byte.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple

from namestore import needs_server  # noqa: F401
from namestore.core.names import LABEL_BYTES_MAX, shown
from namestore.core.policy import KeyKind, Policy, Profile
from namestore.errors import InvalidName
from namestore.policy.confusables import ORIGINAL_BYTES_MAX, skeleton, small_looks
from namestore.policy.profiles import (
    Reason,
    canonical_exact,
    canonical_slug,
    canonical_username,
    email_form,
    invalid,
)
from namestore.policy.reserved import (
    Hit,
    Reserved,
    path_breaker,
    shipped_words,
    squeeze,
    without_punctuation,
)

_UTF8_BYTES_MAX = 4  # per character

_FORMS: dict[Profile, Callable[[str], str]] = {
    Profile.EXACT: canonical_exact,
    Profile.SLUG: canonical_slug,
    Profile.USERNAME: canonical_username,
}


class Judged(NamedTuple):
    """A label that can be registered, unless another name holds it or one of its `keys`.

    Attributes:
        original: The label as given, for display.
        canonical: The form that is stored and compared.
        skeleton: Skeleton of the canonical form, or of the squeezed form if the policy squeezes,
            which makes a separate key for `squeezed` unnecessary. None: the policy allows
            look-alikes.
        shown_skeletons: Skeletons of the label as given, if they differ: the capital I of `paypaI`
            looks like the l of `paypal`, and `ANNA` in Greek letters reads as `anna`.
        squeezed: The label without punctuation. None: the policy does not squeeze.
        grouped: The key in the exclusion group, including the group's name. For an email address,
            it contains the canonical address, whatever the profile. None: the policy has no group.
    """

    original: str
    canonical: str
    skeleton: str | None
    shown_skeletons: tuple[str, ...]
    squeezed: str | None
    grouped: str | None = None

    @property
    def keys(self) -> tuple[tuple[KeyKind, str], ...]:
        """The keys that no two names of a namespace may share, in addition to the canonical form.

        They are up to three keys of one kind, which depends on the policy, and the key of the
        exclusion group; sorted.
        """
        if self.skeleton is None:
            keys = [] if self.squeezed is None else [(KeyKind.SQUEEZED, self.squeezed)]
        else:
            kind = KeyKind.LOOKS if self.squeezed is None else KeyKind.SQUEEZED_LOOKS
            keys = [(kind, self.skeleton)]
            for looks in self.shown_skeletons:
                keys.append((kind, looks))  # there are too few for a comprehension
        if self.grouped is not None:
            keys.append((KeyKind.GROUP, self.grouped))
        keys.sort()
        return tuple(keys)


class Refusal(NamedTuple):
    """A label that cannot be registered.

    Attributes:
        reason: The reason, for programs.
        message: The problem and the remedy, for users.
        word: The matching reserved word, as the policy writes it. Empty: none.
    """

    reason: Reason
    message: str
    word: str = ""


class Judge:
    """Applies one policy to labels. Immutable and thread-safe.

    Keep it as long as the policy is in force, because creating one takes milliseconds.
    """

    def __init__(self, policy: Policy) -> None:
        """Prepares the policy.

        Raises:
            InvalidRequest: The policy has an invalid reserved word or domain.
        """
        self.policy = policy
        shipped = shipped_words() if policy.reserved_shipped else ()
        self._reserved = Reserved((*policy.reserved, *shipped), policy.squeeze)
        self._address = email_form(policy)
        self._form = _FORMS.get(policy.profile, self._address)

    def canonical(self, label: str) -> str:
        """Returns only the canonical form, to look up, release or change existing names.

        It ignores reserved words, and lengths up to 512 bytes, so that names registered under an
        earlier policy stay accessible.

        Raises:
            InvalidName: The label has no canonical form; `metadata["reason"]` is a `Reason`.
        """
        if not label:
            raise invalid(Reason.EMPTY, "the label is empty; write at least one character")
        _check_bytes(label, ORIGINAL_BYTES_MAX)
        canonical = self._form(label)
        _check_bytes(canonical, LABEL_BYTES_MAX)
        return canonical

    def judge(self, label: str, *, exists: bool = False) -> Judged | Refusal:
        """Returns the keys to store for a label, or the reason why it cannot be registered.

        Args:
            label: The label as given.
            exists: The label is another spelling of an existing name. Ignores its length, and
                reserved words that the name itself matches.
        """
        policy = self.policy
        try:
            canonical = self.canonical(label)
        except InvalidName as error:
            return Refusal(Reason(error.metadata["reason"]), error.message)
        if not exists and not policy.length_min <= len(canonical) <= policy.length_max:
            return self._refuse_length(label, canonical)
        hit = self._reserved.find(canonical, label)
        # Names that are older than a reserved word can still be respelled.
        if hit and not (exists and self._reserved.find(canonical, canonical)):
            return _refuse_reserved(label, hit)
        if policy.reserved_shipped and not exists and (breaker := path_breaker(canonical)):
            finding = (
                f"{shown(label)} holds '{breaker}', which means something else in a web address"
            )
            return Refusal(Reason.RESERVED_WORD, f"{finding}; choose another", breaker)
        squeezed = squeeze(canonical) if policy.squeeze else None
        grouped = self._grouped(canonical) if policy.exclusion_group else None
        if not policy.look_alikes:
            return Judged(label, canonical, None, (), squeezed, grouped)
        looks = skeleton(squeezed or canonical)
        if not looks:
            return Refusal(
                Reason.NOTHING_VISIBLE,
                f"{shown(label)} has no visible character; write one that can be seen",
            )
        if label == canonical and not policy.squeeze:
            return Judged(label, canonical, looks, (), squeezed, grouped)
        as_shown = without_punctuation(label) if policy.squeeze else label
        shown_looks = {skeleton(as_shown), skeleton(small_looks(as_shown))} - {looks}
        return Judged(label, canonical, looks, tuple(sorted(shown_looks)), squeezed, grouped)

    def _grouped(self, canonical: str) -> str:
        if "@" in canonical and self.policy.profile is not Profile.EMAIL:
            with suppress(InvalidName):  # not an email address
                canonical = self._address(canonical)
        return f"{self.policy.exclusion_group}:{canonical}"

    def _refuse_length(self, label: str, canonical: str) -> Refusal:
        length, smallest, largest = len(canonical), self.policy.length_min, self.policy.length_max
        reason = Reason.TOO_SHORT if length < smallest else Reason.TOO_LONG
        return Refusal(
            reason, f"{shown(label)} has {length} characters; {smallest} to {largest} are allowed"
        )


def _check_bytes(text: str, bytes_max: int) -> None:
    """Refuses text that is too long, before or after canonicalization."""
    if len(text) * _UTF8_BYTES_MAX <= bytes_max:
        return
    size = len(text.encode(errors="surrogatepass"))
    if size > bytes_max:
        raise invalid(
            Reason.TOO_LONG,
            f"{shown(text)} has {size} bytes of UTF-8; at most {bytes_max} are allowed",
        )


def _refuse_reserved(label: str, hit: Hit) -> Refusal:
    relation = "looks like" if hit.looks_only else "is covered by"
    return Refusal(
        Reason.RESERVED_WORD,
        f"{shown(label)} {relation} the reserved word {shown(hit.word)}; choose another",
        hit.word,
    )
