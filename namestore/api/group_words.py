"""Says which reserved words of an exclusion group a member lacks. Commands and the console ask."""

from collections.abc import Collection

from namestore.policy import Policy, Profile


def open_words(member: Policy, words: Collection[str]) -> list[str]:
    """Returns the words of its exclusion group that a member's policy should have, but lacks."""
    return [word for word in missing_words(member, words) if concerns(member, word)]


def missing_words(policy: Policy, words: Collection[str]) -> list[str]:
    """Returns the words that a policy does not have, not even with other capitals."""
    present = {each.lower() for each in policy.reserved}
    return [word for word in words if word.lower() not in present]


def concerns(policy: Policy, word: str) -> bool:
    """False for a namespace of email addresses, unless the word has the form of an address.

    No address excludes user:puma. And puma* must not refuse puma.fan@example.org.
    """
    mailbox, _, domain = word.partition("@")
    return policy.profile is not Profile.EMAIL or bool(mailbox and domain)
