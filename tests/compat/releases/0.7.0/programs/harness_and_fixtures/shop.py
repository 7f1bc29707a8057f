from dataclasses import dataclass

from sqlalchemy import create_engine, text

from postroom import Postroom, message
from postroom.connections.sqlalchemy import begin_immediately

engine = create_engine("sqlite:///shop.db")
begin_immediately(engine)
app = Postroom.from_engine(engine, broker="sqlite:///broker.db")
billing = app.consumer("billing")
calls = []


@message("shop.order-placed", key="order_id")
@dataclass
class OrderPlaced:
    order_id: str


def place(*order_ids):
    with app.begin() as session:
        app.put(session, *map(OrderPlaced, order_ids))


@billing.on(OrderPlaced)
def bill(order, context):
    calls.append(f"bill:{order.order_id}")
    if order.order_id == "fails":
        raise LookupError
    context.connection.execute(text("insert into bills values (:id)"), {"id": order.order_id})
    ship.defer(context, order.order_id)


@app.task(key="order_id")
def ship(context, order_id: str):
    calls.append(f"ship:{order_id}")
    if order_id == "fails":
        raise LookupError
    notify.defer(context, order_id)
    remind.using(delay="1h").defer(context, order_id)


@ship.on_failure
def give_up(error: str, order_id: str):
    calls.append(f"give_up:{order_id}:{error}")


@app.task(transaction=False)
def notify(order_id: str):
    calls.append(f"notify:{order_id}")


@app.task(transaction=False)
def remind(order_id: str):
    calls.append(f"remind:{order_id}")


@app.periodic("1s")
def tick():
    calls.append("tick")
