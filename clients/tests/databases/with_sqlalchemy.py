"""The manual's Flask route with SQLAlchemy. Each route but `by-the-page` leaves out a rule, and is a control."""

from dynamo_elector import Elector
from flask import Flask, abort, g, request
from sqlalchemy import create_engine, event, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from steps import charge_card, pause_if_asked

app = Flask(__name__)
elector = Elector()

#: Each query reads the latest commit, as in PostgreSQL by default.
read_committed = create_engine("sqlite:///shop.db")
#: A transaction reads the snapshot of its first query, as in MySQL and MariaDB by default.
repeatable_read = create_engine("sqlite:///shop.db", connect_args={"isolation_level": None})
event.listen(repeatable_read, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))

SESSIONS = {
    "default": lambda: Session(read_committed),
    "no-expiry": lambda: Session(read_committed, expire_on_commit=False),
    "snapshot": lambda: Session(repeatable_read),
}


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)
    is_charged: Mapped[bool]


@app.before_request
def open_session():
    g.session = SESSIONS[request.args.get("session", "default")]()


@app.teardown_request
def commit_session(error):
    pause_if_asked(request, "after-the-lock")
    if error is None:
        g.session.commit()
    g.session.close()


def lock(customer):
    """Checks first that the customer exists. Like a view's variable, `g.early` keeps that object in the session."""
    g.early = g.session.get(Customer, customer) or abort(404)
    name = f"customer/{g.early.id}"
    pause_if_asked(request, "before-the-lock")
    return elector.lock(name, wait=30)


def charge_unless_charged(customer):
    stored = g.session.scalars(select(Customer).where(Customer.id == customer)).one()
    if not stored.is_charged:
        charge_card(customer)
        stored.is_charged = True


@app.post("/by-the-page/<int:customer>")
def by_the_page(customer):
    session = g.session
    with lock(customer):
        session.commit()
        session.expire_all()
        charge_unless_charged(customer)
        session.commit()
    return ""


@app.post("/only-a-new-query/<int:customer>")
def only_a_new_query(customer):
    with lock(customer):
        charge_unless_charged(customer)
        g.session.commit()
    return ""


@app.post("/without-expire-all/<int:customer>")
def without_expire_all(customer):
    with lock(customer):
        g.session.commit()
        charge_unless_charged(customer)
        g.session.commit()
    return ""


@app.post("/without-first-commit/<int:customer>")
def without_first_commit(customer):
    with lock(customer):
        g.session.expire_all()
        charge_unless_charged(customer)
        g.session.commit()
    return ""


@app.post("/commit-in-teardown/<int:customer>")
def commit_in_teardown(customer):
    with lock(customer):
        g.session.commit()
        g.session.expire_all()
        charge_unless_charged(customer)
    return ""
