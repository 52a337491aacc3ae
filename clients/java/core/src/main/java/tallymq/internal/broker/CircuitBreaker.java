package tallymq.internal.broker;

import java.time.Duration;
import java.util.HashSet;
import java.util.Set;
import org.jspecify.annotations.Nullable;
import tallymq.TallyException;
import tallymq.internal.common.Deadline;

/**
 * Keeps publishes from waiting for a broker that is known to be down, because each holds a database connection. While
 * the circuit is open, one publish at a time is the probe, and the others fail at once.
 *
 * <p>The circuit opens when every node has been unreachable for a while, or when a publish has run out of time and no
 * other has succeeded meanwhile. An election does neither: the other nodes answer, and it ends before the timeout.
 */
final class CircuitBreaker {
    /** Lets a load balancer drop a dead node, when it is the only address. */
    static final Duration UNREACHABLE_MIN = Duration.ofSeconds(3);

    private final int nodeCount;
    private final Duration unreachableMin;
    private final Duration openFor;
    /** The addresses that have failed since any node last answered. */
    private final Set<String> unreachable = new HashSet<>();

    private Deadline patience = Deadline.after(Duration.ZERO);
    /** Each failure renews it. Without publishes, nothing is known for long, so the circuit closes by itself. */
    private Deadline openUntil = Deadline.after(Duration.ZERO);

    private long successes;
    private @Nullable Publish probe;

    CircuitBreaker(int nodeCount, Duration unreachableMin, Duration openFor) {
        this.nodeCount = nodeCount;
        this.unreachableMin = unreachableMin;
        this.openFor = openFor;
    }

    /** Admits a publish, which the caller must end. Throws a retryable TallyException if another is the probe. */
    synchronized Publish begin() {
        var publish = new Publish(successes);
        if (!publish.mayGoOn()) {
            throw new OpenException();
        }
        return publish;
    }

    /** One call, with its retries. */
    final class Publish {
        private final long successesBefore;
        private boolean hasEnded;

        private Publish(long successesBefore) {
            this.successesBefore = successesBefore;
        }

        /** Returns whether to make another attempt. In an open circuit, the first to ask becomes the probe. */
        boolean mayGoOn() {
            synchronized (CircuitBreaker.this) {
                if (hasEnded) {
                    return false; // A cancelled call may still ask, and nothing would end it as the probe.
                }
                if (openUntil.hasPassed()) {
                    return true;
                }
                if (probe == null) {
                    probe = this;
                }
                return probe == this;
            }
        }

        void noteFailedAttempt(String node, BrokerException error) {
            synchronized (CircuitBreaker.this) {
                if (!error.suggestsAnotherNode()) {
                    close(); // A refusal, such as a quota's, shows a working broker.
                } else if (!error.errorName().isEmpty()) {
                    unreachable.clear();
                } else {
                    if (unreachable.isEmpty()) {
                        patience = Deadline.after(unreachableMin);
                    }
                    unreachable.add(node);
                    if (unreachable.size() == nodeCount && patience.hasPassed()) {
                        openUntil = Deadline.after(openFor);
                    }
                }
            }
        }

        void end(@Nullable Throwable failure) {
            synchronized (CircuitBreaker.this) {
                hasEnded = true;
                if (probe == this) {
                    probe = null;
                }
                if (failure == null) {
                    close();
                } else if (failure instanceof BrokerException error
                        && error.suggestsAnotherNode()
                        && error.isRetryable()
                        && successes == successesBefore) {
                    openUntil = Deadline.after(openFor);
                }
            }
        }
    }

    private void close() {
        successes++;
        unreachable.clear();
        openUntil = Deadline.after(Duration.ZERO);
    }

    private static final class OpenException extends TallyException {
        private static final long serialVersionUID = 1;

        OpenException() {
            super(
                    "The broker is down, so the message is not sent. Another publish is waiting for it. Try again later.");
        }

        @Override
        public boolean isRetryable() {
            return true;
        }
    }
}
