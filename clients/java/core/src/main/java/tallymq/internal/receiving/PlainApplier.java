package tallymq.internal.receiving;

import java.util.concurrent.Future;
import tallymq.TallyClient;
import tallymq.internal.common.Listener;

/** Runs a handler without a transaction and without the inbox. */
record PlainApplier(Listener.Options options, TallyClient.PlainHandler handler, Attempts attempts) {
    Outcome apply(Call call) {
        Received message = call.message;
        Attempt attempt = attempts.begin(message);
        Future<?> alarm = options.timeout().isZero()
                ? null
                : attempts.limit(attempt, () -> {}, () -> call.end(Outcome::timedOut));
        try {
            message.requireDecompressed();
            call.trace.observe(() -> handler.handle(message));
            // A handler may answer the interrupt of an abort by returning with its work half done.
            return judge(attempt, new Outcome.Applied());
        } catch (Throwable error) {
            return judge(attempt, Outcome.of(error));
        } finally {
            attempts.end(attempt);
            if (alarm != null) {
                alarm.cancel(false);
            }
        }
    }

    private static Outcome judge(Attempt attempt, Outcome unlessAborted) {
        return switch (attempt.abortReason()) {
            case NONE -> unlessAborted;
            case TIMEOUT -> Outcome.timedOut();
            case SHUTDOWN -> new Outcome.Outage(new InterruptedException("The listener has stopped."));
        };
    }
}
