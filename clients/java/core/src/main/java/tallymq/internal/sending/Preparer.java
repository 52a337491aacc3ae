package tallymq.internal.sending;

import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Causes;
import tallymq.internal.common.Settings;
import tallymq.internal.tables.Identity;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.EndTransactionReply;
import tallymq.v1.EndTransactionRequest;
import tallymq.v1.Message;
import tallymq.v1.PrepareTransactionReply;
import tallymq.v1.PrepareTransactionRequest;

/** Stores half messages. It rolls back those whose caller has given up, which would hold back their keys. */
final class Preparer {
    /** Beyond this size, abandoned messages are left to checks. */
    private static final int ABANDONED_KIB_MAX = 8 << 10;

    private final Settings settings;
    private final Broker broker;
    private final Unconfirmed unconfirmed;
    private final Semaphore abandonedKib = new Semaphore(ABANDONED_KIB_MAX);

    Preparer(Settings settings, Broker broker, Unconfirmed unconfirmed) {
        this.settings = settings;
        this.broker = broker;
        this.unconfirmed = unconfirmed;
    }

    Half prepare(List<Message> messages, String database) {
        var request = PrepareTransactionRequest.newBuilder()
                .setProducerGroup(settings.service())
                .setRequestId(UUID.randomUUID().toString())
                .setCheckAfterMs((int) settings.checkAfter().toMillis())
                .setDatabase(Identity.ofServer(database))
                .setDatabaseInstance(Identity.instanceOf(database))
                .addAllMessages(messages)
                .build();
        long nowMs = System.currentTimeMillis();
        var call = broker.startPublish(BrokerGrpc.getPrepareMethod(), request);
        try {
            PrepareTransactionReply reply = Broker.await(call);
            if (!reply.getDatabase().equals(request.getDatabase())) {
                // A check on a copy of the database could decide such a message.
                throw new TallyException("A server is too old for this library. Upgrade the servers first.");
            }
            return new Half(reply.getId(), reply.getTransactionId(), database, nowMs);
        } catch (TallyException error) {
            if (error.errorName().isEmpty() || error.isRetryable()) {
                call.cancel(true);
                abandon(request);
            }
            throw error.errorName().equals("ALREADY_ROLLED_BACK") ? new FencedException(error) : error;
        }
    }

    boolean isIdle() {
        return abandonedKib.availablePermits() == ABANDONED_KIB_MAX;
    }

    /** No marker will be written. A repeat of the request returns the handle for the rollback. */
    private void abandon(PrepareTransactionRequest request) {
        int kib = 32 + (request.getSerializedSize() >> 10);
        String id = request.getRequestId();
        unconfirmed.send(id, kib, () -> {
            if (!abandonedKib.tryAcquire(kib)) {
                unconfirmed.giveUp(id);
                return;
            }
            broker.start(BrokerGrpc.getPrepareMethod(), request)
                    .thenCompose(this::rollBack)
                    .whenComplete((reply, error) -> {
                        abandonedKib.release(kib);
                        noteOutcome(id, error);
                    });
        });
    }

    private void noteOutcome(String id, @Nullable Throwable error) {
        if (error == null) {
            unconfirmed.confirm(id);
            return;
        }
        TallyException refusal =
                Causes.of(error, TallyException.class).findFirst().orElse(null);
        if (refusal == null || refusal.isRetryable()) {
            unconfirmed.giveUp(id);
        } else if (refusal.errorName().equals("ALREADY_ROLLED_BACK")) {
            unconfirmed.confirm(id);
        } else {
            // Each repeat would be refused too, and that does not prove that the first attempt was.
            unconfirmed.forget(id);
        }
    }

    private CompletableFuture<EndTransactionReply> rollBack(PrepareTransactionReply prepared) {
        var request = EndTransactionRequest.newBuilder().setTransactionId(prepared.getTransactionId());
        return broker.start(BrokerGrpc.getRollbackMethod(), request.build());
    }
}
