"""Policies of namespaces: the rules for names, and their application to a label.

`PRESETS` has the recommended policies: `names.put_namespace("user", PRESETS["username"])`.

`judge` and `check` compute canonical forms and find reserved words and look-alikes. They are pure
functions of the label and the policy, do not know the registered names, and need the packages of
`namestore[server]`.
"""

from namestore.core.policy import (
    PRESETS,
    HoldBack,
    KeyKind,
    Policy,
    Profile,
    policy_from,
    policy_to,
    read_words,
)

__all__ = [
    "PRESETS",
    "Policy",
    "Profile",
    "HoldBack",
    "KeyKind",
    "policy_from",
    "policy_to",
    "read_words",
]
