"""The command that compares the project's tables with the registry."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from django.apps import apps
from django.core.management import BaseCommand, CommandError, CommandParser
from django.db import router
from django.db.models import Count

from namestore.contrib.django.connections import client, database_names
from namestore.contrib.django.fields import UniqueNameField, name_fields
from namestore.errors import NamestoreError
from namestore.reconcile import Kind, reconcile


class Command(BaseCommand):
    """`manage.py namestore_reconcile`."""

    help = (
        "Compares the names in all tables with the registry: missing names, names without a row, "
        "wrong owners and duplicates. Exits with 1 if a difference remains."
    )

    def add_arguments(self, parser: CommandParser) -> None:
        """Adds the options."""
        parser.add_argument("--fix", action="store_true", help="Register the missing names.")
        parser.add_argument(
            "--release",
            action="store_true",
            help="With --fix: also release the names that this project's databases registered and "
            "that no row has, and correct their owners.",
        )
        parser.add_argument(
            "--shared",
            action="store_true",
            help="Skip imported names without a row, because another project may have the row.",
        )

    def handle(self, *_: str, **options: Any) -> None:
        """Reconciles each namespace. Exits with 3 if the registry does not answer."""
        if options["release"] and not options["fix"]:
            raise CommandError("--release needs --fix", returncode=2)
        tables: dict[str, list[tuple[UniqueNameField, str]]] = {}
        for model in apps.get_models():
            for field in () if model._meta.proxy else name_fields(model):
                for alias in database_names():
                    if router.allow_migrate_model(alias, model):
                        _check_owners(field, alias)
                        tables.setdefault(field.namespace, []).append((field, alias))
        remaining = sum(self._reconcile(*each, options) for each in sorted(tables.items()))
        if remaining:
            advice = "" if options["fix"] else "; --fix registers missing names"
            raise CommandError(f"differences that remain: {remaining:,}{advice}")

    def _reconcile(
        self, namespace: str, tables: Sequence[tuple[UniqueNameField, str]], options: Any
    ) -> int:
        def rows() -> Iterator[tuple[str, str]]:
            for field, alias in tables:
                yield from field.stored_names(alias)

        try:
            report = reconcile(
                client(),
                namespace,
                rows,
                fix=options["fix"],
                release=options["release"],
                databases=set(database_names().values()),
                shared=options["shared"],
            )
        except NamestoreError as error:
            raise CommandError(f"{namespace}: {error}", returncode=3) from error
        for difference in report.differences:
            is_import = difference.fixed and difference.kind is Kind.MISSING
            if options["verbosity"] > (1 if is_import else 0):
                self.stdout.write(str(difference))
        if options["verbosity"]:
            self.stdout.write(f"{namespace}: {report}")
        return len(report.remaining)


def _check_owners(field: UniqueNameField, alias: str) -> None:
    """Refuses owners that a migration filled with one value for all existing rows."""
    owner = field.columns[1]
    if callable(owner.default) and owner.has_default() and not (owner.unique or owner.is_relation):
        rows = field.model._base_manager.using(alias).order_by()
        if rows.values(owner.name).annotate(rows=Count("*")).filter(rows__gt=1).exists():
            raise CommandError(
                f"several rows have the same {owner}, as after a migration that added it; give "
                "each row its own value inside namestore.contrib.django.bypass()",
                returncode=2,
            )
