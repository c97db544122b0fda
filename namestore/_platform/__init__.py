"""What namestore needs of its environment. A failed check of it raises `NotInstalled`."""
