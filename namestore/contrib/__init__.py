"""Layers over `namestore.claims` for frameworks. None of them is a dependency of the client."""
