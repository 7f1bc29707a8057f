package com.example;

import java.net.URI;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.TopicExchange;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.adapter.MessageListenerAdapter;
import org.springframework.amqp.support.converter.JacksonJsonMessageConverter;

/** Prints "ready", and then "ORDER_ID NUMBER" for each event. Argument: URL. */
public class OrderConsumer {
    public static void main(String[] arguments) {
        // Spring finds the class that __TypeId__ names through this loader.
        Thread.currentThread().setContextClassLoader(OrderConsumer.class.getClassLoader());
        var connections = new CachingConnectionFactory(URI.create(arguments[0]));

        var exchange = new TopicExchange("orders");
        var queue = new Queue("billing.orders");
        var admin = new RabbitAdmin(connections);
        admin.declareExchange(exchange);
        admin.declareQueue(queue);
        admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("order.#"));

        var converter = new JacksonJsonMessageConverter("com.example");
        var container = new SimpleMessageListenerContainer(connections);
        container.setQueues(queue);
        container.setMessageListener(new MessageListenerAdapter(new OrderConsumer(), converter));
        container.start();
        System.out.println("ready");
    }

    public void handleMessage(OrderPlaced order) {
        System.out.println(order.orderId() + " " + order.number());
    }
}

record OrderPlaced(String orderId, int number) {}
