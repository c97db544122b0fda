"""Checks what namestore needs of its environment. A failed check raises `NotInstalled`."""
