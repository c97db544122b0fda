"""The values that clients return, by subject, and their conversion from protobuf messages.

They are immutable dataclasses. Enumerations have a member `OTHER` or `UNKNOWN` for values of newer
servers.
"""
