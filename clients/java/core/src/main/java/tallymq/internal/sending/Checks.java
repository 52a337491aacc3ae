package tallymq.internal.sending;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.function.Consumer;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.broker.Declarations;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Settings;
import tallymq.internal.common.Threads;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.ChecksRequest;
import tallymq.v1.TransactionCheck;

/** Keeps the service's stream of checks open, and passes on those that a marker can decide. */
final class Checks {
    private static final String ACTIVITY = "Receiving checks";
    private static final int HEARTBEAT_MS = 3000;
    private static final long PAUSE_MS_MAX = 2000;
    /** Fewer failures in a row are an ordinary change of nodes. */
    private static final int FAILURES_UNREPORTED = 5;
    /** The database of a half message that only another library's check function can decide. */
    private static final String NO_DATABASE = "00000000000000010000000000000000";

    private final Broker broker;
    private final ChecksRequest request;
    private final Consumer<Half> answer;
    private final Problems problems;
    private final boolean relay;
    private final ExecutorService thread = Threads.daemons("checks", 1);
    private volatile boolean hasPrepared;
    private int failures;
    private Future<?> probe = CompletableFuture.completedFuture(true);

    Checks(Settings settings, Broker broker, Consumer<Half> answer, Problems problems) {
        this.broker = broker;
        this.request = ChecksRequest.newBuilder()
                .setProducerGroup(settings.service())
                .setHeartbeatMs(HEARTBEAT_MS)
                .build();
        this.answer = answer;
        this.problems = problems;
        this.relay = settings.relay();
        thread.execute(this::run);
    }

    void notePrepare() {
        hasPrepared = true;
    }

    void stop() {
        thread.shutdownNow();
    }

    private void run() {
        long pauseMsMax;
        do {
            pauseMsMax = PAUSE_MS_MAX;
            try {
                broker.stream(BrokerGrpc.getChecksMethod(), request, 3L * HEARTBEAT_MS, this::receive);
            } catch (InterruptedException stopped) {
                return;
            } catch (RuntimeException | Error error) {
                if (isHarmless(error)) {
                    problems.clear(ACTIVITY);
                    pauseMsMax = 60_000;
                } else if (failures >= FAILURES_UNREPORTED) {
                    problems.report(ACTIVITY, error);
                }
            }
        } while (Threads.sleep(Threads.backoffMs(++failures, pauseMsMax)));
    }

    /** A sender through the relay needs no broker, and a service that only consumes needs no producer's grant. */
    private boolean isHarmless(Throwable error) {
        boolean isDenied =
                error instanceof TallyException refusal && refusal.errorName().equals("PERMISSION_DENIED");
        return relay || (isDenied && !hasPrepared);
    }

    private void receive(TransactionCheck check) {
        failures = 0;
        problems.clear(ACTIVITY);
        // A node that has lost its peers gets no checks, but still sends heartbeats. Only a failed call leaves it.
        if (check.getHeartbeat() && probe.isDone()) {
            probe = new Declarations(broker).probe();
        }
        String database = check.getDatabase() + check.getDatabaseInstance();
        boolean hasNoMarker = check.getDatabase().equals(NO_DATABASE)
                || check.getMessagesList().stream().anyMatch(message -> message.containsHeaders("tallymq-pg-xact"));
        if (!check.getHeartbeat() && !hasNoMarker) {
            answer.accept(new Half(check.getId(), check.getTransactionId(), database, check.getPrepareTimeMs()));
        }
    }
}
