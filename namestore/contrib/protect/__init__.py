"""Lets PostgreSQL enforce the registry for every writer; design/triggers.md has the decisions.

`namestore-cli protect` puts triggers on a column, such as users.username in the database eu. When a
statement inserts "alice", the triggers call an *agent*, a process beside the database. The agent
claims user:alice at the registry, and settles the claim once the transaction has ended.

    the command       install                   the steps of `protect` and `unprotect`
                      policy_fit                check that the column fits its namespace
                      connections, objects      open transactions, and create the shared objects
                      triggers, columns, rules  create the triggers, and store the column's rule
                      conditions, spellings     check --where, and that a person has one spelling
                      repeating                 read the options of all columns from their rules
                      rows, owners, servers     register the names of the existing rows
                      giving_way                end a wait for a row if a migration needs the table
    in the database   objects.sql               what the triggers run; begin reading here
                      the other SQL files       the tables, and what migrations and replication do
    the agent         agent, wire, calls        answer the triggers
                      settler, repairs          settle claims, and repair after lost commits
                      breaker, routes, watchdog limit and report outages
    both              network                   keep others out of their connections
"""

from importlib.util import find_spec

from namestore.errors import NotInstalled

if find_spec("psycopg") is None:
    raise NotInstalled(
        "protect, unprotect and agent need the driver psycopg, which is not installed; run: "
        "pip install 'namestore[postgres]'",
        missing="psycopg",
    )
