package tallymq.internal.receiving;

import java.sql.SQLException;
import java.time.Duration;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import tallymq.RejectException;
import tallymq.SagaCommand.Phase;
import tallymq.TallyException;
import tallymq.internal.common.Deadline;
import tallymq.internal.common.Encoded;
import tallymq.internal.common.Listener;
import tallymq.internal.common.Threads;
import tallymq.internal.receiving.SagaProtocol.Command;
import tallymq.internal.tables.Barriers;
import tallymq.internal.tables.OwnRows;
import tallymq.internal.tables.Sql;

/**
 * Fails a handler that finishes a saga's command without answering it, in a group that has a participant. Such a handler
 * lacks the option, and its work would be neither compensated nor protected from a repeat.
 */
public final class SagaGuard {
    /** A program registers its handlers one after another, and the first already gets messages meanwhile. */
    private static final Duration REGISTRATION_GAP_MAX = Duration.ofSeconds(1);

    private static final String UNANSWERED = "The handler of %s has finished a saga's command without a barrier row or "
            + "a reply, so its work is rolled back. Set sagaParticipant on its listener or subscription.";

    private final Set<String> participatingGroups = ConcurrentHashMap.newKeySet();

    /** The command that this thread's handler has to answer by hand. */
    @SuppressWarnings("ThreadLocalUsage") // Each client has its own participants.
    private final ThreadLocal<Command> unanswered = new ThreadLocal<>();

    private volatile boolean isRegistering;
    private volatile Deadline registeringUntil = Deadline.after(Duration.ZERO);

    /** Notes a message that this thread has published or sent, which may be a reply. */
    public void noteSent(Encoded sent) {
        Command command = unanswered.get();
        if (command != null && command.replyTo().equals(sent.message().topic())) {
            unanswered.remove();
        }
    }

    /** Starts a listener. Only one thread at a time may call this. */
    void register(Listener.Options options, Runnable start) {
        if (options.isSagaParticipant()) {
            participatingGroups.add(options.group());
        }
        isRegistering = true;
        try {
            start.run();
        } finally {
            registeringUntil = Deadline.after(REGISTRATION_GAP_MAX);
            isRegistering = false;
        }
    }

    /** Precedes a call's transaction. {@link #end} must follow on the same thread. */
    void begin(Listener.Options options, Received message) {
        if (options.isSagaParticipant() || !SagaProtocol.isCommand(message, options.group())) {
            return;
        }
        Threads.await(
                () -> participatingGroups.contains(options.group()) || (!isRegistering && registeringUntil.hasPassed()),
                Deadline.after(options.lease()));
        if (participatingGroups.contains(options.group())) {
            try {
                unanswered.set(SagaProtocol.parse(message));
            } catch (RejectException malformed) {
                // No saga has sent it, so for this handler it is an ordinary message.
            }
        }
    }

    /** Runs just before COMMIT, because an entity or a callback may write the barrier or the reply. */
    void verify(Sql sql, Listener.Options options) throws SQLException {
        Command command = unanswered.get();
        if (command == null) {
            return;
        }
        // Any row would not do: the step's other phases write it too.
        Set<String> ownStates = command.phase() == Phase.ACTION
                ? Set.of("done", "declined")
                : Set.of(Participant.stateAfter(command.phase()));
        Optional<Barriers.Row> row =
                new Barriers(sql, options.group(), options.topic()).read(OwnRows.withoutLimit(sql), command.step());
        if (row.isEmpty() || !ownStates.contains(row.get().state())) {
            throw new TallyException(UNANSWERED.formatted(options.name()));
        }
    }

    void end() {
        unanswered.remove();
    }
}
