package tallymq.internal.sending;

import java.util.UUID;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Encoded;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.SendRequest;

/** Sends messages without a transaction. */
public record PlainSender(Broker broker) {
    /** The request's id keeps a retry from storing the message twice. */
    public void send(Encoded encoded) {
        var request = SendRequest.newBuilder()
                .setRequestId(UUID.randomUUID().toString())
                .addMessages(WireMessages.of(encoded, ""));
        Broker.await(broker.startPublish(BrokerGrpc.getSendMethod(), request.build()));
    }
}
