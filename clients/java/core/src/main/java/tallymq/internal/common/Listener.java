package tallymq.internal.common;

import java.time.Duration;
import java.util.List;
import java.util.function.Function;
import tallymq.Delivery;
import tallymq.ListenerInterceptor;
import tallymq.TallyClient;

/** A handler with its options, and its interceptors from the outermost. */
public record Listener(
        Options options, Handling handling, List<ListenerInterceptor> interceptors, Function<Delivery, Trace> traces) {
    public Listener {
        Require.that(
                handling instanceof InTransaction || !options.isSagaParticipant(),
                "a sagaParticipant needs the inbox's transaction, so use listen()");
    }

    public Listener(Options options, Handling handling) {
        this(options, handling, List.of(), delivery -> Trace.NONE);
    }

    /** How the handler is called. */
    public sealed interface Handling {}

    /** In the transaction that holds the inbox row. The writer encodes the result of a saga's action. */
    public record InTransaction(Transactions transactions, TallyClient.Handler handler, TallyClient.JsonWriter json)
            implements Handling {}

    /** Without the database, and so at least once. */
    public record Plain(TallyClient.PlainHandler handler) implements Handling {}

    /** Plain JDBC or Spring. */
    public interface Transactions {
        /** Runs work in a new transaction, which rolls back for every Throwable. */
        void run(Trace trace, Transaction.Work<Exception> work) throws Exception;
    }

    /**
     * Validated options. {@link tallymq.Subscription} describes them.
     *
     * @param hasDefaultGroup whether the group only follows from the service's name, and so changes with it
     * @param abandonsCalls whether a worker goes on without a call that ignores its timeout. More calls than the
     *     concurrency may then run, also of one key, so the application must ask for it.
     */
    public record Options(
            String topic,
            String group,
            boolean hasDefaultGroup,
            String tags,
            int concurrency,
            Duration lease,
            Duration timeout,
            boolean abandonsCalls,
            Retries retries,
            boolean keyRuns,
            boolean isSagaParticipant) {
        public Options {
            Require.name("a listener's topic", topic);
            Require.name("a listener's group", group);
            Require.between("concurrency", concurrency, 1, 256);
            Require.between("lease", lease, Duration.ofSeconds(1), Duration.ofHours(12));
            Require.between("a listener's timeout", timeout, Duration.ZERO, Duration.ofDays(7));
        }

        public String name() {
            return "topic " + topic + " in group " + group;
        }
    }

    /** A retry policy. A zero keeps the value that the broker has. */
    public record Retries(int maxAttempts, Duration minBackoff, Duration maxBackoff) {
        public static final Retries UNCHANGED = new Retries(0, Duration.ZERO, Duration.ZERO);

        public Retries {
            Require.between("max-attempts", maxAttempts, 0, 1000);
            Require.between("min-backoff", minBackoff, Duration.ZERO, Duration.ofDays(1));
            Require.between("max-backoff", maxBackoff, Duration.ZERO, Duration.ofDays(1));
        }
    }
}
