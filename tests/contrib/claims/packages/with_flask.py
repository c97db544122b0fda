"""Flask-SQLAlchemy has its own base class and sessions. Alembic migrates with its engine."""

from uuid import UUID, uuid4

import pytest
import sqlalchemy as sa
from alembic.autogenerate import produce_migrations, render_python_code
from alembic.migration import MigrationContext
from alembic.operations import Operations
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import orm

from namestore.contrib.sqlalchemy import attach, unique_name

db = SQLAlchemy()


class User(db.Model):
    id: orm.Mapped[UUID] = orm.mapped_column(primary_key=True, default=uuid4)
    username: orm.Mapped[str] = unique_name("user", sa.String(30))


def run(held, names, url):
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = url
    db.init_app(app)
    with app.app_context():
        attach(db.engine, names, database="eu")
        with db.engine.begin() as connection:
            context = MigrationContext.configure(connection)
            op = Operations(context)
            code = render_python_code(produce_migrations(context, db.metadata).upgrade_ops)
            assert "UniqueConstraint('username')" in code
            exec(f"if True:\n    {code}", {"op": op, "sa": sa})  # noqa: S102  # the migration
            with pytest.raises(sa.exc.InvalidRequestError, match="without the registry"):
                op.bulk_insert(sa.table("user", sa.column("username")), [{"username": "cem"}])
        db.session.add(User(username="ann"))
        db.session.commit()
        db.session.add(User(username="never"))
        db.session.flush()
    assert held() == ["user:ann"]
