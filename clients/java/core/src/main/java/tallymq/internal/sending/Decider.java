package tallymq.internal.sending;

import java.util.ArrayList;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import tallymq.TallyException;
import tallymq.internal.broker.Broker;
import tallymq.internal.common.Problems;
import tallymq.internal.common.Threads;
import tallymq.internal.tables.Sql;
import tallymq.v1.BrokerGrpc;
import tallymq.v1.EndTransactionRequest;

/** Resolves half messages in batches on one thread, and sends the decisions. A check repeats whatever it drops. */
final class Decider {
    private static final int CALLS_MAX = 128;
    /** A batch costs a commit in the database and in the broker, so the busier a sender, the longer it gathers. */
    private static final long PAUSE_MS_EACH = 8;

    private static final long PAUSE_MS_MAX = 40;
    private static final long BACKOFF_MS_MAX = 1000;

    private final Broker broker;
    private final Resolver resolver;
    private final MarkerCleaner cleaner;
    private final Unconfirmed unconfirmed;
    private final Problems problems;
    /** What health reports from the second failure, which ends the readiness. */
    private final String activity;
    /** What health names once it keeps failing, in the words of the other libraries. */
    private final String loop;

    private final ExecutorService thread;
    private final BlockingQueue<Half> waiting = new LinkedBlockingQueue<>();
    /** The ids that wait or are being resolved. */
    private final Set<String> unresolved = ConcurrentHashMap.newKeySet();

    private final Semaphore calls = new Semaphore(CALLS_MAX);
    private int failures;

    Decider(
            String name,
            String loop,
            Broker broker,
            Resolver resolver,
            MarkerCleaner cleaner,
            Unconfirmed unconfirmed,
            Problems problems) {
        this.broker = broker;
        this.resolver = resolver;
        this.cleaner = cleaner;
        this.unconfirmed = unconfirmed;
        this.problems = problems;
        this.activity = "Reading markers for " + name;
        this.loop = loop;
        this.thread = Threads.daemons(name, 1);
        thread.execute(this::run);
    }

    void submit(Half half) {
        if (unresolved.size() >= Sender.HALVES_MAX) {
            unconfirmed.giveUp(half.id());
        } else if (unresolved.add(half.id())) {
            waiting.add(half);
        }
    }

    boolean isIdle() {
        return unresolved.isEmpty() && calls.availablePermits() == CALLS_MAX;
    }

    void stop() {
        thread.shutdownNow();
    }

    private void run() {
        try {
            while (!thread.isShutdown()) {
                var batch = new ArrayList<Half>();
                batch.add(waiting.take());
                waiting.drainTo(batch, Sql.IDS_MAX - 1);
                resolve(batch);
                Thread.sleep(Math.min(PAUSE_MS_EACH * batch.size(), PAUSE_MS_MAX));
            }
        } catch (InterruptedException stopped) {
            Thread.currentThread().interrupt();
        }
    }

    /** What a failure leaves undecided is queued again, because the next check may be minutes away. */
    private void resolve(List<Half> batch) throws InterruptedException {
        var undecided = new LinkedHashSet<>(batch);
        long beganNanos = System.nanoTime();
        try {
            resolver.resolve(batch, (half, commit) -> {
                send(half, commit);
                undecided.remove(half);
            });
            for (Half half : undecided) {
                unresolved.remove(half.id());
                unconfirmed.giveUp(half.id());
            }
            failures = 0;
            problems.clear(activity);
            problems.clear(loop);
        } catch (RuntimeException | Error error) {
            waiting.addAll(undecided);
            if (!thread.isShutdown()) {
                problems.noteFailure(loop, beganNanos, error);
                if (failures > 0) { // The first failure may be only a stale connection.
                    problems.report(activity, error);
                }
            }
            Thread.sleep(Threads.backoffMs(failures++, BACKOFF_MS_MAX));
        }
    }

    private void send(Half half, boolean commit) {
        var request = EndTransactionRequest.newBuilder()
                .setTransactionId(half.handle())
                .build();
        var method = commit ? BrokerGrpc.getCommitMethod() : BrokerGrpc.getRollbackMethod();
        calls.acquireUninterruptibly();
        // Before the call can fail, so that a flush can submit the half message again.
        unresolved.remove(half.id());
        broker.start(method, request).whenComplete((reply, error) -> {
            if (error != null) {
                failed(half, error);
            } else {
                if (commit) {
                    cleaner.deleteSoon(half.id());
                }
                unconfirmed.confirm(half.id());
            }
            calls.release();
        });
    }

    private void failed(Half half, Throwable error) {
        String errorName = error instanceof TallyException refusal ? refusal.errorName() : "";
        if (errorName.equals("ALREADY_ROLLED_BACK")) {
            MarkerCleaner.reportDisagreement(half.id());
        } else if (!errorName.equals("ALREADY_COMMITTED")) {
            problems.warn("Sending a decision", error);
        }
        unconfirmed.noteFailure(half.id(), errorName);
    }
}
