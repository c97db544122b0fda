"""The rules of the registry: names, commands, records and the state machine.

This package is deterministic and does no I/O: it uses no clock, thread or randomness. All replicas
that apply the same entries to the same state reach the same state, byte for byte. So its
decisions and encodings are frozen: a change needs a new format, as `design/upgrades.md` describes.

To follow a registration, read `commands`, `state_machine`, `register`, `conflicts` and `lifecycle`.
`keys` and `values` say what is stored, and `queries` reads it. `claims` connects names with the
rows of an application's databases.
"""
