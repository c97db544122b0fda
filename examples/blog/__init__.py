"""A blog whose usernames and slugs are unique across instances with separate databases."""
