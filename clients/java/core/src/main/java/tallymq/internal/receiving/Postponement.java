package tallymq.internal.receiving;

import com.google.common.collect.Comparators;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import tallymq.internal.common.Deadline;

/**
 * A message that the broker must be told to deliver later.
 *
 * @param reported completes once the broker has answered, or the call has failed
 */
record Postponement(Received message, Duration delay, Deadline due, CompletableFuture<Boolean> reported) {
    /** Sharing a call may lengthen a delay by a hundredth, and at most by this time. */
    private static final Duration LATENESS_MAX = Duration.ofSeconds(1);

    Postponement(Received message, Duration delay) {
        this(message, delay, Deadline.after(delay), new CompletableFuture<>());
    }

    /**
     * Divides postponements among calls by their delays. Their due times would not do, because a hundredth of a short
     * delay is less than the time between two handlers.
     */
    static List<List<Postponement>> calls(List<Postponement> postponements) {
        var sorted = new ArrayList<>(postponements);
        sorted.sort(Comparator.comparing(Postponement::delay));
        var calls = new ArrayList<List<Postponement>>();
        var call = new ArrayList<Postponement>();
        for (Postponement next : sorted) {
            if (calls.isEmpty() || !call.getFirst().mayWaitFor(next.delay)) {
                call = new ArrayList<>();
                calls.add(call);
            }
            call.add(next);
        }
        return calls;
    }

    private boolean mayWaitFor(Duration longer) {
        Duration latenessMax = Comparators.min(delay.dividedBy(100), LATENESS_MAX);
        return longer.minus(delay).compareTo(latenessMax) <= 0;
    }
}
