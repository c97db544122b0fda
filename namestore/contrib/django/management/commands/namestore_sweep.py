"""The command that settles the claims of crashed processes."""

from __future__ import annotations

from typing import Any

from django.core.management import BaseCommand, CommandError, CommandParser

from namestore.contrib.django.connections import Database, database_names
from namestore.errors import ConfigError, NamestoreError


class Command(BaseCommand):
    """`manage.py namestore_sweep`."""

    help = (
        "Confirms or frees the names that crashed processes left pending. Run it every minute. "
        "Any number of sweeps can run beside the application."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        """Adds the options."""
        parser.add_argument(
            "--database",
            metavar="ALIAS",
            help="Sweep only this database. Default: all that have a name in settings.NAMESTORE.",
        )

    def handle(self, *_: str, **options: Any) -> None:
        """Sweeps. Exits with 2 for a mistake, and with 3 if the registry does not answer."""
        aliases = database_names()
        if (only := options["database"]) and only not in aliases:
            raise CommandError(f"--database must be one of: {', '.join(aliases)}", returncode=2)
        mistakes = []
        for alias in [only] if only else aliases:
            try:
                swept = Database(alias).sweep()
            except ConfigError as error:
                mistakes.append(f"{alias}: {error}")
                continue
            except NamestoreError as error:
                raise CommandError(f"{alias} was not swept: {error}", returncode=3) from error
            if options["verbosity"]:
                self.stdout.write(
                    f"{alias}: committed {swept.committed}, rolled back {swept.rolled_back}, "
                    f"still open {swept.open}"
                )
        if mistakes:
            raise CommandError("\n".join(mistakes), returncode=2)
