"""The web application, which also runs the relays and the consumers of all modules."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

from fastapi import FastAPI

from postroom.broker import HasTopology
from postroom.integrations.asgi import Lifespan
from shop.module import outboxes
from shop.ordering import api, saga
from shop.payment import service as payment
from shop.shipping import service as shipping
from shop.stock import service as stock
from shop.tracing import start_tracing

modules = (saga.module, stock.module, payment.module, shipping.module)
messaging = Lifespan(outboxes, metrics=True)


async def set_up() -> None:
    """Create the tables, queues and topics that are missing."""
    for module in modules:
        await module.create_tables()
    async with outboxes:
        await outboxes.migrate()
        if isinstance(broker := outboxes.brokers["default"], HasTopology):
            groups = {module.name: module.consumer.topics for module in modules}
            await broker.apply_topology(groups)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Set up, run, and close the engines after the last handler has finished."""
    start_tracing()
    async with AsyncExitStack() as stack:
        for module in modules:
            stack.push_async_callback(module.engine.dispose)
        await set_up()
        async with messaging(app):
            yield


app = FastAPI(
    title="Shop",
    lifespan=lifespan,
    # Polling and probes would fill the output with traces.
    telemetry={"exclude": lambda scope: scope.get("method") == "GET", "operation_spans": False},
)
app.include_router(api.router)
app.include_router(stock.router)
app.include_router(payment.router)
app.mount("/postroom", messaging.routes)
