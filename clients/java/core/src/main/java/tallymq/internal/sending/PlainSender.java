package tallymq.internal.sending;

import java.util.List;
import java.util.UUID;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Encoded;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.SendRequest;

/** Sends messages without a transaction. */
public record PlainSender(Broker broker) {
    /** The request's id keeps a retry from storing the message twice. */
    public void send(Encoded encoded) {
        broker.layouts().place(List.of(WireMessages.of(encoded, "")), placed -> {
            var request = SendRequest.newBuilder()
                    .setRequestId(UUID.randomUUID().toString())
                    .addAllMessages(placed);
            return Broker.await(broker.startPublish(BrokerGrpc.getSendMethod(), request.build()));
        });
    }
}
