"""Finds the step that ends a sweep's failure after a dump was loaded under a new name.

In MySQL and MariaDB, a schema is a database. If a dump of shop is loaded as shop2, its list of
columns still has shop.users.login, so the sweeps of shop2 check that column. Reconciling with `fix`
cannot end their failure: it registers no row of another database, and cannot read a database for
which the role has no privilege. Only forgetting the column does.

Invariant: this only gives advice. A person must tell a former name from a tenant.
"""

from collections.abc import Collection

from namestore.contrib._claims._healing import Columns, NotedColumns
from namestore.contrib._claims._schemas import other_databases
from namestore.contrib._claims._sources import Source
from namestore.contrib._claims._table import table_of
from namestore.errors import ConfigError


def with_advice_to_forget(
    error: ConfigError,
    noted: NotedColumns,
    framework: Columns,
    failed: Collection[Source],
    *,
    is_denied: bool,
) -> ConfigError:
    """Returns the error of a check, with the command that forgets a former name if it may be one.

    Args:
        error: Why the check has failed.
        noted: The columns of the database.
        framework: It knows the command.
        failed: The columns that were checked together.
        is_denied: True if the role may not read these columns.
    """
    reader = noted.reader
    if reader.vendor not in ("mysql", "mariadb"):
        return error

    def find_separate() -> set[str]:
        with table_of(reader).reading():
            return other_databases(reader)

    schemas = {each.schema_name for each in failed} - {reader.schema}
    if not is_denied:  # `fix` does register the rows of a tenant, which has no table of claims
        schemas &= noted.run(find_separate)
    if not schemas:
        return error
    former = min(schemas)
    # Only the known columns: reconciling reads no rows of the others, so their notes must stay.
    columns = sorted({str(each) for each in noted.known if each.schema_name == former})
    return ConfigError(
        f"the sweep also checks the columns of {former}. If that is only this database's former "
        "name, as after loading a dump, forget them. Give a copy its own registry first, and run "
        f"this with the operator's token: {framework.command(columns)}\n"
        f"If {former} is no former name: {error}"
    )
