package tallymq.internal.receiving;

import java.util.concurrent.TimeUnit;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.broker.Declarations;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.ReceiveReply;
import tallymq.v1.ReceiveRequest;

/** Leases messages whenever a listener's workers have room. Its thread keeps the JVM alive. */
final class Fetcher {
    private static final int WAIT_MS = 5000;
    /** At a stop, a reply that is on its way gets this time to arrive, so that its messages can be given back. */
    private static final long LAST_REPLY_MS = 250;

    private final Listener.Options options;
    private final Broker broker;
    private final Workers workers;
    private final Problems problems;
    private final StoredFilter filter;
    private final Thread thread;
    private boolean hasDeclared;
    private boolean hasReceived;

    Fetcher(Listener.Options options, Broker broker, Workers workers, Problems problems) {
        this.options = options;
        this.broker = broker;
        this.workers = workers;
        this.problems = problems;
        this.filter = new StoredFilter(options, broker);
        this.thread = Threads.named("fetch-" + options.topic(), false).newThread(this::run);
    }

    /** With {@code failFast}, the caller makes the first call, and so learns of a wrong topic, filter or grant. */
    void start(boolean failFast) {
        if (failFast) {
            fetch(new Backlog.Room(1, 1), 0);
        }
        thread.start();
    }

    void stop() {
        thread.interrupt();
    }

    boolean hasStopped() {
        return !thread.isAlive();
    }

    private void run() {
        String activity = "Receiving " + options.name();
        // Until a call has succeeded, the next does not wait for messages, so that health recovers at once.
        int waitMs = hasReceived ? WAIT_MS : 0;
        while (!thread.isInterrupted()) {
            try {
                fetch(workers.awaitRoom(), waitMs);
                waitMs = WAIT_MS;
                problems.clear(activity);
            } catch (InterruptedException stopped) {
                return;
            } catch (RuntimeException | Error error) {
                if (!thread.isInterrupted()) {
                    problems.report(activity, error);
                    waitMs = 0;
                    Threads.sleep(1000);
                }
            }
        }
    }

    private void fetch(Backlog.Room room, int waitMs) {
        if (!hasDeclared) {
            new Declarations(broker).retries(options);
            hasDeclared = true;
        }
        var request = ReceiveRequest.newBuilder()
                .setTopic(options.topic())
                .setConsumerGroup(options.group())
                .setTags(options.tags())
                .setMaxMessages(room.count())
                .setMaxPerKey(room.perKey())
                .setWaitMs(waitMs)
                .setLeaseMs((int) options.lease().toMillis())
                .setDecompress(true)
                .setRefundExpired(true)
                .setManualAttempts(true);
        var call = broker.start(BrokerGrpc.getReceiveMethod(), request.build(), waitMs);
        ReceiveReply reply;
        try {
            reply = Broker.await(call);
        } catch (TallyException error) {
            if (!Thread.currentThread().isInterrupted()) {
                throw filter.explain(error);
            }
            reply = call.completeOnTimeout(ReceiveReply.getDefaultInstance(), LAST_REPLY_MS, TimeUnit.MILLISECONDS)
                    .join();
        }
        if (!hasReceived) {
            hasReceived = true;
            filter.warnIfUndeclared();
        }
        workers.add(reply.getMessagesList().stream().map(Received::new).toList());
    }
}
