package com.example;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.core.TopicExchange;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.support.converter.JacksonJsonMessageConverter;

/** Publishes each line "TYPE EVENT_ID ORDER_ID" of its input. Arguments: URL, queue type. */
public class OrderProducer {
    public static void main(String[] arguments) throws Exception {
        var connections = new CachingConnectionFactory(URI.create(arguments[0]));
        connections.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.SIMPLE);

        var exchange = new TopicExchange("orders");
        var queue = QueueBuilder.durable("billing.orders")
                .withArgument("x-queue-type", arguments[1])
                .build();
        var admin = new RabbitAdmin(connections);
        admin.declareExchange(exchange);
        admin.declareQueue(queue);
        admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("order.#"));

        var template = new RabbitTemplate(connections);
        template.setMessageConverter(new JacksonJsonMessageConverter());
        var lines = new BufferedReader(new InputStreamReader(System.in)).lines();
        template.invoke(channel -> {
            lines.forEach(line -> channel.convertAndSend("orders", "order.event", event(line)));
            channel.waitForConfirmsOrDie(60_000);
            return null;
        });
        connections.destroy();
    }

    private static Object event(String line) {
        var fields = line.split(" ");
        return switch (fields[0]) {
            case "com.example.OrderCreated" -> new OrderCreated(fields[1], fields[2]);
            case "com.example.OrderPaid" -> new OrderPaid(fields[1], fields[2]);
            case "com.example.OrderCancelled" -> new OrderCancelled(fields[1], fields[2]);
            default -> throw new IllegalArgumentException(line);
        };
    }
}

record OrderCreated(String eventId, String orderId) {}

record OrderPaid(String eventId, String orderId) {}

record OrderCancelled(String eventId, String orderId) {}
