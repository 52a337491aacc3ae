package tallymq.spring;

import io.micrometer.observation.Observation;
import io.micrometer.observation.ObservationRegistry;
import io.micrometer.observation.transport.ReceiverContext;
import io.micrometer.observation.transport.SenderContext;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Consumer;
import org.jspecify.annotations.Nullable;
import tallymq.DeclineException;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.Message;
import tallymq.PostponeException;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Trace;

/** The observations {@code tallymq.publish} and {@code tallymq.listener}. A trace travels in the message's headers. */
record Observations(ObservationRegistry registry) {
    /** Gives each message an observation, which lasts as long as the call that sends them all. */
    void publish(List<Message> messages, Consumer<List<Message>> send) {
        var observations = new ArrayList<Observation>();
        var traced = new ArrayList<>(messages);
        try {
            for (int index = 0; index < traced.size(); index++) {
                observations.add(sending(traced, index).start());
            }
            Observation current = observations.isEmpty() ? Observation.NOOP : observations.getFirst();
            try (var _ = current.openScope()) {
                send.accept(traced);
            }
        } catch (RuntimeException | Error error) {
            observations.forEach(each -> each.error(error));
            throw error;
        } finally {
            observations.forEach(Observation::stop);
        }
    }

    /** Returns an observation whose start adds the trace's headers to a message of the list. */
    private Observation sending(List<Message> messages, int index) {
        Message message = messages.get(index);
        var context = new SenderContext<Message>((carrier, name, value) ->
                messages.set(index, messages.get(index).withHeader(name, value)));
        context.setCarrier(message);
        return create("tallymq.publish", context, "send", message.topic());
    }

    Trace trace(Listener.Options options, Delivery delivery) {
        return new Trace() {
            private volatile @Nullable Observation latest;

            @Override
            public void observe(ListenerInterceptor.Invocation work) throws Exception {
                Observation observation = handling(options, delivery);
                latest = observation;
                observation.start();
                try (var _ = observation.openScope()) {
                    work.proceed();
                } catch (Exception | Error error) {
                    boolean isDecline = options.isSagaParticipant() && error instanceof DeclineException;
                    if (!isDecline && !(error instanceof PostponeException)) {
                        observation.error(error);
                    }
                    throw error;
                } finally {
                    observation.stop();
                }
            }

            @Override
            public void logFailure(Throwable failure, Runnable log) {
                Observation observation = latest;
                if (observation != null) {
                    // It has stopped with the transaction, but its scope still gives the line the span's ids.
                    try (var _ = observation.openScope()) {
                        log.run();
                    }
                } else {
                    // An interceptor has failed before the listener.
                    Observation own = handling(options, delivery);
                    own.observe(() -> {
                        own.error(failure);
                        log.run();
                    });
                }
            }
        };
    }

    private Observation handling(Listener.Options options, Delivery delivery) {
        var context = new ReceiverContext<Delivery>(
                (carrier, name) -> carrier.headers().get(name));
        context.setCarrier(delivery);
        return create("tallymq.listener", context, "process", options.topic())
                .lowCardinalityKeyValue("messaging.consumer.group.name", options.group())
                .highCardinalityKeyValue("messaging.message.id", delivery.id());
    }

    private Observation create(String name, Observation.Context context, String operation, String topic) {
        return Observation.createNotStarted(name, () -> context, registry)
                .contextualName(operation + " " + topic)
                .lowCardinalityKeyValue("messaging.system.name", "tallymq")
                // Many backends still look for this earlier name.
                .lowCardinalityKeyValue("messaging.system", "tallymq")
                .lowCardinalityKeyValue("messaging.operation.name", operation)
                .lowCardinalityKeyValue("messaging.operation.type", operation)
                .lowCardinalityKeyValue("messaging.destination.name", topic);
    }
}
