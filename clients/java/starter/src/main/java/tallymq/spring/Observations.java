package tallymq.spring;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.observation.transport.ReceiverContext;
import io.micrometer.observation.transport.SenderContext;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import tallymq.Delivery;
import tallymq.Message;
import tallymq.internal.common.Listener;

/** The observations {@code tallymq.publish} and {@code tallymq.listener}. A trace travels in the message's headers. */
record Observations(ObservationRegistry registry) {
    void publish(Message message, Consumer<Message> send) {
        var traced = new AtomicReference<>(message);
        var context = new SenderContext<Message>(
                (carrier, name, value) -> traced.updateAndGet(each -> each.withHeader(name, value)));
        context.setCarrier(message);
        create("tallymq.publish", context, message.topic())
                .contextualName("send " + message.topic())
                .observe(() -> send.accept(traced.get()));
    }

    Observation handling(Listener.Options options, Delivery delivery) {
        var context = new ReceiverContext<Delivery>(
                (carrier, name) -> carrier.headers().get(name));
        context.setCarrier(delivery);
        return create("tallymq.listener", context, options.topic())
                .contextualName("process " + options.topic())
                .lowCardinalityKeyValue("messaging.consumer.group.name", options.group())
                .highCardinalityKeyValue("messaging.message.id", delivery.id());
    }

    private Observation create(String name, Observation.Context context, String topic) {
        return Observation.createNotStarted(name, () -> context, registry)
                .lowCardinalityKeyValue("messaging.system", "tallymq")
                .lowCardinalityKeyValue("messaging.destination.name", topic);
    }
}
