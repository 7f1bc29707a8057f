// Prints "ready", and then "ORDER_ID NUMBER" for each event. Argument: URL.
const { Controller, Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { EventPattern, Transport } = require("@nestjs/microservices");

class OrdersController {
  placed(order) {
    console.log(`${order.orderId} ${order.number}`);
  }
}

class AppModule {}

// The decorators are called directly, so that no TypeScript compiler is needed.
const methods = OrdersController.prototype;
EventPattern("order_placed")(methods, "placed", Object.getOwnPropertyDescriptor(methods, "placed"));
Controller()(OrdersController);
Module({ controllers: [OrdersController] })(AppModule);

async function main() {
  const app = await NestFactory.createMicroservice(AppModule, {
    transport: Transport.RMQ,
    options: { urls: [process.argv[2]], queue: "orders_queue" },
    logger: ["error", "warn"],
  });
  await app.listen();
  console.log("ready");
}

main();
