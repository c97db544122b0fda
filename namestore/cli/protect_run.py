"""The steps and the output of `namestore-cli protect`, for one column or for all installed ones.

It needs psycopg, so protect.py imports it only when the command runs.
"""

from dataclasses import dataclass
from functools import partial

from namestore._platform.terminal import tell
from namestore.api.names import counted
from namestore.cli.options import CliSession
from namestore.cli.output import DONE, REFUSED
from namestore.cli.reconcile import print_differences
from namestore.client.sync_client import NameStore
from namestore.contrib.protect import install, policy_fit, rows
from namestore.contrib.protect.columns import Connection, Rule
from namestore.contrib.protect.repeating import Repetition
from namestore.contrib.protect.routes import Agents
from namestore.contrib.protect.triggers import Installed
from namestore.contrib.reconcile import Report
from namestore.errors import ConfigError, InvalidRequest, NamestoreError


@dataclass(frozen=True, slots=True)
class ProtectRun:
    """One run of the command, with the options that apply to the whole database.

    Attributes:
        db: A connection to `url`, without a transaction.
        database: Its label, such as "eu".
    """

    session: CliSession
    url: str
    db: Connection
    store: NameStore
    database: str
    agents: Agents
    release: bool
    replaces: bool
    dry_run: bool

    def repeat(self, installed: Repetition) -> int:
        """Protects each installed column again, and returns the exit code.

        Conflicts in one column do not keep it from the others, but an error does.
        """
        codes = []
        for position, rule in enumerate(installed.rules):
            try:
                codes.append(self.protect(rule))
            except NamestoreError:
                tell(f"stopped at this column: {installed.arguments(rule)}")
                for later in installed.rules[position + 1 :]:
                    tell(f"not repeated: {later.column}")
                raise
        return REFUSED if REFUSED in codes else DONE

    def protect(self, rule: Rule, *, despite_policy: bool = False) -> int:
        """Protects one column, prints the result, and returns the exit code."""
        db, store = self.db, self.store
        column, is_protected, is_in_copy = install.find_column(db, rule, self.database, tell)
        if is_in_copy or not is_protected:
            policy_fit.check_namespace(store, rule)
        sample = partial(rows.sample_of_names, db, column, rule.namespace)
        must_fit_policy = not (is_protected or despite_policy)
        if must_fit_policy and (misfit := policy_fit.misfit(store, rule, sample())):
            raise ConfigError(
                f"nothing was changed, because {misfit.problem}. {misfit.unless}, add "
                "--despite-policy"
            )
        if rule.home:  # first, because the triggers let no row change its home
            rows.check_homes(db, column)
        installed = install.install(
            db,
            store,
            rule,
            self.database,
            self.agents,
            tell,
            replaces=self.replaces,
            dry_run=self.dry_run,
        )
        if installed.has_only_new_agents and not self.release:
            line = f"{rule.column} is protected, and uses the new agents; no row was read"
            self.session.result(line, {"column": rule.column, "agents": self.agents.as_texts()})
            return DONE
        if installed.former_prefix and self.dry_run:
            former = installed.former_prefix
            new = f"{installed.prefix}*" if installed.prefix else "UUIDs"
            line = f"{rule.column} is unchanged; {new} would replace the owners {former}*"
            self.session.result(line, {"column": rule.column, "former_prefix": former})
            return DONE

        if not self.dry_run:
            tell(f"the triggers of {rule.column} are in place")
        report, other_columns = self._register_rows(installed)
        if not must_fit_policy and (misfit := policy_fit.misfit(store, rule, sample())):
            tell(f"warning: {misfit.problem}. {misfit.unless}, nothing needs to change")
        self._print(rule.column, installed, other_columns, report)
        return REFUSED if report.conflicts else DONE

    def _register_rows(self, installed: Installed) -> tuple[Report, list[str]]:
        """Compares the existing rows with the registry, and repairs it unless this is a dry run.

        Returns the report, and the namespace's other protected columns, which it also covers.
        """
        db, settings, fix = self.db, installed.settings, not self.dry_run
        if installed.former_prefix:
            changed = rows.change_owners(db, self.store, installed, tell)
            tell(f"{counted(changed, 'name')} got a new owner")
        source = rows.ProtectedRows(self.url, db, settings, installed.namespace, tell, installed)
        if not fix:  # the registry must not note a dry run
            source.identities = {self.database: ""}
        if self.release:
            tell(f"reading the server {settings.server} at {db.info.host}:{db.info.port}")
        compare = partial(source.compare, self.store, fix=fix)
        try:
            report = compare(release=self.release and fix)
        except ConfigError, InvalidRequest:
            if self.release and fix:  # the triggers are in place, so the rows need their names
                compare(release=False)
            raise
        if fix and installed.former_prefix:  # `--release` needs that prefix while a name has it
            install.mark_complete(db, installed, is_complete=rows.is_complete(report))
        elif fix:
            install.mark_complete(db, installed, is_complete=rows.protects_all_rows(report))
        return report, source.other_columns

    def _print(self, column: str, installed: Installed, others: list[str], report: Report) -> None:
        """Prints the report, which also covers `others`: the namespace's other columns."""
        print_differences(self.session, report)
        summary = report.summary()
        registered = summary["missing"] + summary["adopted"]
        row_count = counted(report.rows, "row")
        if others:
            row_count = f"together with {' and '.join(others)}, {row_count}"
        forms = installed.forms()
        self.session.result(
            f"{column} is {'unchanged' if self.dry_run else 'protected'}: {row_count}, "
            f"{'to register' if self.dry_run else 'registered'} {registered:,}, "
            f"conflicts {report.conflicts:,}\n"
            f"owners: {forms['owners']}\n"
            f"names: {forms['names']}",
            {"column": column, "summary": summary | {"registered": registered}, **forms},
        )
        if self.dry_run:
            tell(
                "a dry run cannot see the rows of databases that are not protected yet, so the "
                "real run can find more conflicts. To preview those, export all databases into one "
                "CSV file with the columns name and owner, in the forms above, and run: "
                f"namestore-cli reconcile {installed.namespace} all.csv"
            )
        elif report.conflicts:
            tell("new writes are checked; resolve these conflicts, and then repeat this command")
