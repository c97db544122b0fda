"""A site whose accounts lie in a CRDT: see docs/guides/eventually-consistent-stores.md."""
