"""The rules of the registry: names, commands, records and the state machine.

This package is deterministic and does no I/O: it uses no clock, thread or randomness. All replicas
that apply the same entries to the same state reach the same state, byte for byte.
"""
