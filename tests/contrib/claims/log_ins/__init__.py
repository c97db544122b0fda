"""A Django project whose users log in with an email address. It needs its own process."""
