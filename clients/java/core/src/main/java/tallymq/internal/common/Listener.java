package tallymq.internal.common;

import java.time.Duration;
import tallymq.Delivery;
import tallymq.TallyClient;

/** A handler with its options and its source of transactions. */
public record Listener(Options options, Transactions transactions, TallyClient.Handler handler) {
    /** Plain JDBC or Spring. */
    public interface Transactions {
        /** Runs work in a new transaction, which rolls back for every Throwable. */
        void run(Delivery delivery, Transaction.Work<Exception> work) throws Exception;
    }

    /** Validated options. {@link tallymq.Subscription} describes them. */
    public record Options(
            String topic,
            String group,
            String tags,
            int concurrency,
            Duration lease,
            Duration timeout,
            Retries retries) {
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
