"""The web console: its routes, its sign-in, and its files in `static/`."""
