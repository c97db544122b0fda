"""Policies of namespaces: the rules for names, and their form as plain values.

`PRESETS` has the recommended policies "username", "slug" and "email". To apply one:
`names.put_namespace("user", PRESETS["username"])`.
`namestore.policy.check` tries a policy on a list of names, and needs `namestore[server]`.
"""

from namestore.core.policy import PRESETS, HoldBack, Policy, Profile, policy_from, policy_to

__all__ = ["PRESETS", "Policy", "Profile", "HoldBack", "policy_from", "policy_to"]
